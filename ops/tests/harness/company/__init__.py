"""The parts of `company-logins`: an identity provider, a proxy, a cluster that uses both, and people."""
