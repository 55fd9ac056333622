package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"log"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	valueBytes        = 300
	commitIntervalMin = time.Second
	// The default of the Java client and of librdkafka.
	fetchWaitMax = 500 * time.Millisecond
)

// A value begins with the time of its sending, in nanoseconds since this moment.
var epoch = time.Now()

// A service writes to its topic, and reads it as the only member of a group with the same name.
type service struct {
	name   string
	tally  *tally
	client *kgo.Client
	// Closed when the consumer has its partitions and their offsets.
	assigned chan struct{}
	// Closed when the consumer has received as many records as prime sends.
	primed chan struct{}
}

func (s *service) start(brokers kgo.Opt) (err error) {
	s.assigned, s.primed = make(chan struct{}), make(chan struct{})
	markAssigned := sync.OnceFunc(func() { close(s.assigned) })
	s.client, err = kgo.NewClient(brokers,
		kgo.DisableClientMetrics(),
		kgo.DefaultProduceTopic(s.name),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerLinger(0),
		// A broker may not know a new topic yet. By default the client would ask again only after 5 s.
		kgo.MetadataMinAge(time.Second),
		kgo.UnknownTopicRetries(-1),
		kgo.ConsumerGroup(s.name),
		kgo.ConsumeTopics(s.name),
		kgo.DisableAutoCommit(),
		kgo.FetchMaxWait(fetchWaitMax),
		kgo.AdjustFetchOffsetsFn(func(_ context.Context, offsets offsetsByTopic) (offsetsByTopic, error) {
			markAssigned()
			return offsets, nil
		}))
	if err == nil {
		go s.consume()
	}
	return err
}

type offsetsByTopic = map[string]map[int32]kgo.Offset

func (s *service) prime() {
	for partition := range int32(partitions) {
		s.send(partition)
	}
	<-s.primed
}

func (s *service) send(partition int32) {
	value := binary.BigEndian.AppendUint64(make([]byte, 0, valueBytes), uint64(time.Since(epoch)))
	s.tally.countSent()
	record := &kgo.Record{Partition: partition, Key: value, Value: value[:valueBytes]}
	s.client.TryProduce(context.Background(), record, func(_ *kgo.Record, err error) { s.check("produce", err) })
}

func (s *service) consume() {
	ctx := context.Background()
	received, lastCommit := 0, time.Now()
	for {
		fetches := s.client.PollFetches(ctx)
		s.check("fetch", fetches.Err())
		for record := range fetches.RecordsAll() {
			if len(record.Value) != valueBytes {
				log.Fatalf("%s: received a value of %d bytes, but sends only %d", s.name, len(record.Value), valueBytes)
			}
			s.tally.countReceived(time.Since(epoch) - time.Duration(binary.BigEndian.Uint64(record.Value)))
			if received++; received == partitions {
				close(s.primed)
			}
		}
		if time.Since(lastCommit) >= commitIntervalMin {
			lastCommit = time.Now()
			s.check("commit", s.client.CommitUncommittedOffsets(ctx))
		}
	}
}

func (s *service) check(operation string, err error) {
	if err != nil {
		s.tally.countFailure(fmt.Sprintf("%s: %s: %v", s.name, operation, err))
	}
}
