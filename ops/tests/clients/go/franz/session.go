package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"strandline.compat/driver"
)

// A session is a client that makes one call at a time. ops/tests/host-faults.md has the protocol.
type session struct {
	client *kgo.Client
	// Set if the client has both a group and a transactional id.
	copier *kgo.GroupTransactSession
	group  string
	// A poll holds the mutex, so that records and rebalances are reported in their order.
	mutex  sync.Mutex
	events []driver.Answer
}

var current *session

func partitionName(topic string, partition int32) string {
	return fmt.Sprintf("%s-%d", topic, partition)
}

func parsePartition(name string) (string, int32) {
	dash := strings.LastIndex(name, "-")
	number, err := strconv.Atoi(name[dash+1:])
	if err != nil {
		panic(err)
	}
	return name[:dash], int32(number)
}

func bytesOrNil(text string) []byte {
	if text == "" {
		return nil
	}
	return []byte(text)
}

func unknown(err error) driver.Answer { return driver.Answer{"outcome": "unknown", "why": err.Error()} }

func openSession(r driver.Request) (_ driver.Answer, err error) {
	s := &session{group: r.Group}
	current = s
	options := append(login(), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(500*time.Millisecond),
		kgo.RequestTimeoutOverhead(5*time.Second), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.FetchMaxWait(4*time.Second))
	if r.ID != "" {
		options = append(options, kgo.TransactionalID(r.ID), kgo.TransactionTimeout(time.Duration(r.TimeoutMs)*time.Millisecond))
	}
	if r.Group != "" {
		options = append(options, s.memberOptions(r)...)
	} else if r.Assign != nil {
		options = append(options, assignment(r.Assign))
	}
	if r.Group == "" || r.ID == "" {
		s.client, err = kgo.NewClient(options...)
	} else if s.copier, err = kgo.NewGroupTransactSession(options...); err == nil {
		s.client = s.copier.Client()
	}
	if err == nil && r.ID != "" {
		// Fences the last session, whose open transaction holds up the consumers.
		ctx, cancel := deadline()
		defer cancel()
		_, _, err = s.client.ProducerID(ctx)
	}
	return nil, err
}

func (s *session) memberOptions(r driver.Request) []kgo.Opt {
	options := []kgo.Opt{kgo.ConsumerGroup(r.Group), kgo.ConsumeTopics(r.Topic), kgo.DisableAutoCommit(),
		kgo.SessionTimeout(10 * time.Second), kgo.HeartbeatInterval(2 * time.Second), kgo.RebalanceTimeout(30 * time.Second),
		kgo.OnPartitionsAssigned(s.report("assigned")), kgo.OnPartitionsRevoked(s.report("revoked")),
		kgo.OnPartitionsLost(s.report("revoked"))}
	if r.ID == "" {
		options = append(options, kgo.BlockRebalanceOnPoll())
	}
	switch r.Protocol {
	case "classic":
		return append(options, kgo.Balancers(kgo.RangeBalancer()))
	case "consumer":
		return append(options, kgo.Balancers(kgo.RangeBalancer()), kgo.ServerSideBalancer())
	}
	return options
}

func assignment(offsets map[string]int64) kgo.Opt {
	topics := map[string]map[int32]kgo.Offset{}
	for name, offset := range offsets {
		topic, partition := parsePartition(name)
		if topics[topic] == nil {
			topics[topic] = map[int32]kgo.Offset{}
		}
		topics[topic][partition] = kgo.NewOffset().At(offset)
	}
	return kgo.ConsumePartitions(topics)
}

func (s *session) report(change string) func(context.Context, *kgo.Client, map[string][]int32) {
	return func(_ context.Context, _ *kgo.Client, topics map[string][]int32) {
		names := []string{}
		for topic, partitions := range topics {
			for _, partition := range partitions {
				names = append(names, partitionName(topic, partition))
			}
		}
		s.mutex.Lock()
		defer s.mutex.Unlock()
		s.events = append(s.events, driver.Answer{change: names})
	}
}

func callSession(r driver.Request) (driver.Answer, error) {
	s := current
	ctx, cancel := deadline()
	defer cancel()
	switch r.Call {
	case "send":
		return s.send(ctx, r)
	case "poll":
		return s.poll(r), nil
	case "begin":
		if s.copier != nil {
			return nil, s.copier.Begin()
		}
		return nil, s.client.BeginTransaction()
	case "end":
		return s.end(ctx, kgo.TransactionEndTry(r.Commit))
	case "commit":
		if err := s.client.CommitUncommittedOffsets(ctx); err != nil {
			return unknown(err), nil
		}
		return nil, nil
	case "rewind":
		// A GroupTransactSession has done so when it aborted.
		return nil, nil
	case "committed":
		return s.committed(ctx), nil
	case "leave":
		s.client.CloseAllowingRebalance()
		return nil, nil
	}
	return nil, fmt.Errorf("no such call: %s", r.Call)
}

func (s *session) send(ctx context.Context, r driver.Request) (driver.Answer, error) {
	results := make([]driver.Answer, len(r.Sends))
	var pending sync.WaitGroup
	for n, each := range r.Sends {
		topic, partition := parsePartition(each.Partition)
		record := &kgo.Record{Topic: topic, Partition: partition, Key: bytesOrNil(each.Key), Value: bytesOrNil(each.Value)}
		pending.Add(1)
		s.client.Produce(ctx, record, func(record *kgo.Record, err error) {
			defer pending.Done()
			if err != nil {
				results[n] = unknown(err)
			} else {
				results[n] = driver.Answer{"outcome": "ok", "offset": record.Offset}
			}
		})
		time.Sleep(time.Duration(r.GapMs) * time.Millisecond)
	}
	// The client never gives up a record that may have been written.
	if s.client.Flush(ctx) != nil {
		return nil, errors.New("records are still in flight")
	}
	pending.Wait()
	return driver.Answer{"results": results}, nil
}

func (s *session) poll(r driver.Request) driver.Answer {
	s.client.AllowRebalance()
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(r.WaitMs)*time.Millisecond)
	defer cancel()
	// Without a copier, BlockRebalanceOnPoll keeps the order, and a poll waits for the callbacks.
	if s.copier != nil {
		s.mutex.Lock()
	}
	records := s.client.PollRecords(ctx, r.Max).Records()
	if s.copier == nil {
		s.mutex.Lock()
	}
	defer s.mutex.Unlock()
	events := append([]driver.Answer{}, s.events...)
	s.events = nil
	for _, record := range records {
		events = append(events, driver.Answer{"partition": partitionName(record.Topic, record.Partition), "offset": record.Offset,
			"value": string(record.Value)})
	}
	return driver.Answer{"events": events}
}

func (s *session) end(ctx context.Context, commit kgo.TransactionEndTry) (driver.Answer, error) {
	if s.copier == nil {
		return nil, s.client.EndTransaction(ctx, commit)
	}
	committed, err := s.copier.End(ctx, commit)
	if err == nil && committed != bool(commit) {
		return driver.Answer{"outcome": "fail", "why": "the session aborted"}, nil
	}
	return nil, err
}

func (s *session) committed(ctx context.Context) driver.Answer {
	found, err := kadm.NewClient(s.client).FetchOffsets(ctx, s.group)
	if err == nil {
		err = found.Error()
	}
	if err != nil {
		return unknown(err)
	}
	offsets := map[string]int64{}
	found.Each(func(at kadm.OffsetResponse) { offsets[partitionName(at.Topic, at.Partition)] = max(at.At, 0) })
	return driver.Answer{"offsets": offsets}
}
