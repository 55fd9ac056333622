package main

import (
	"time"

	"github.com/IBM/sarama"

	"strandline.compat/driver"
)

type transactor struct{ producer sarama.SyncProducer }

func newTransactor(r driver.Request) (driver.Transactor, error) {
	config := config()
	config.Net.MaxOpenRequests = 1
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Idempotent = true
	config.Producer.Return.Successes = true
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Producer.Transaction.ID = r.ID
	config.Producer.Transaction.Timeout = time.Duration(r.TimeoutMs) * time.Millisecond
	producer, err := sarama.NewSyncProducer(servers, config)
	return transactor{producer}, err
}

func (t transactor) Begin() error { return t.producer.BeginTxn() }

func (t transactor) Send(r driver.Request) error {
	var messages []*sarama.ProducerMessage
	for _, each := range r.Records {
		messages = append(messages, &sarama.ProducerMessage{Topic: r.Topic, Partition: each.Partition,
			Key: sarama.StringEncoder(each.Key), Value: sarama.StringEncoder(each.Value)})
	}
	return t.producer.SendMessages(messages)
}

func (t transactor) Offsets(r driver.Request) error {
	offsets := map[string][]*sarama.PartitionOffsetMetadata{r.Topic: {{Offset: r.Offset, LeaderEpoch: -1}}}
	return t.producer.AddOffsetsToTxn(offsets, r.Group)
}

func (t transactor) End(commit bool) error {
	if commit {
		return t.producer.CommitTxn()
	}
	return t.producer.AbortTxn()
}
