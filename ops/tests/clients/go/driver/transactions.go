package driver

import "fmt"

// Written is a record of a transaction.
type Written struct {
	Partition  int32
	Key, Value string
}

// Transactor is a transactional producer. Send returns when the records are acknowledged.
type Transactor interface {
	Begin() error
	Send(Request) error
	Offsets(Request) error
	End(commit bool) error
}

var transactors = map[string]Transactor{}

// Init is the handler that opens a producer and keeps it under the name in the request.
func Init(open func(Request) (Transactor, error)) Handler {
	return func(r Request) (_ Answer, err error) {
		transactors[r.Producer], err = open(r)
		return nil, err
	}
}

// Transact makes one call of a producer.
func Transact(r Request) (Answer, error) {
	producer := transactors[r.Producer]
	switch r.Call {
	case "begin":
		return nil, producer.Begin()
	case "send":
		return nil, producer.Send(r)
	case "offsets":
		return nil, producer.Offsets(r)
	case "commit", "abort":
		return nil, producer.End(r.Call == "commit")
	}
	return nil, fmt.Errorf("no such call: %s", r.Call)
}
