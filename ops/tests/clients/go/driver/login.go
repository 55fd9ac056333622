package driver

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"os"
)

// Login says how to log in, if the cluster wants it: with a mechanism and a password or a token, or with a certificate.
type Login struct {
	Mechanism, User, Password, Token, Ca, Certificate, Key string
}

// LoginOf returns the login that the harness has passed, and nil if there is none.
func LoginOf() *Login {
	told := os.Getenv("COMPAT_LOGIN")
	if told == "" {
		return nil
	}
	login := &Login{}
	if err := json.Unmarshal([]byte(told), login); err != nil {
		panic(err)
	}
	return login
}

// TLS returns the settings for the encrypted connection.
func (login *Login) TLS() *tls.Config {
	pem, err := os.ReadFile(login.Ca)
	if err != nil {
		panic(err)
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(pem)
	if login.Certificate != "" {
		pair, err := tls.LoadX509KeyPair(login.Certificate, login.Key)
		if err != nil {
			panic(err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config
}
