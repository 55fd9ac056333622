package main

import (
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"strandline.compat/driver"
)

type transactor struct{ client *kgo.Client }

func newTransactor(r driver.Request) (driver.Transactor, error) {
	client, err := kgo.NewClient(append(login(), kgo.TransactionalID(r.ID),
		kgo.TransactionTimeout(time.Duration(r.TimeoutMs)*time.Millisecond),
		kgo.MetadataMinAge(250*time.Millisecond), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))...)
	if err != nil {
		return nil, err
	}
	ctx, cancel := deadline()
	defer cancel()
	_, _, err = client.ProducerID(ctx)
	return transactor{client}, err
}

func (t transactor) Begin() error { return t.client.BeginTransaction() }

func (t transactor) Send(r driver.Request) error {
	var records []*kgo.Record
	for _, each := range r.Records {
		records = append(records, &kgo.Record{Topic: r.Topic, Partition: each.Partition, Key: []byte(each.Key), Value: []byte(each.Value)})
	}
	ctx, cancel := deadline()
	defer cancel()
	return t.client.ProduceSync(ctx, records...).FirstErr()
}

func (t transactor) Offsets(driver.Request) error {
	return driver.NotAvailable("only as a member; see the copiers")
}

func (t transactor) End(commit bool) error {
	ctx, cancel := deadline()
	defer cancel()
	return t.client.EndTransaction(ctx, kgo.TransactionEndTry(commit))
}
