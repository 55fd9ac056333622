package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	transactionValueBytes = 100
	retryPause            = 100 * time.Millisecond
	newTopicWait          = 30 * time.Second
)

// A commit sends one commit of a client, and waits for its response.
type commit func() error

// A committerFactory connects the client with the given number.
type committerFactory func(brokers kgo.Opt, topic kadm.TopicDetail, number int) (commit, error)

// runCommitters starts the clients, and responds to each line of the input once all of them have committed.
func runCommitters(brokers kgo.Opt, topicName string, newCommitter committerFactory) error {
	topic, err := describeTopic(brokers, topicName)
	if err != nil {
		return err
	}
	var seen tally
	var meanPause atomic.Int64
	started := 0
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		var count, pauseMs int
		if _, err := fmt.Sscanln(input.Text(), &count, &pauseMs); err != nil || count < started || pauseMs < 0 {
			return fmt.Errorf("invalid load %q: expected at least %d clients, and a pause", input.Text(), started)
		}
		meanPause.Store(int64(time.Duration(pauseMs) * time.Millisecond))
		var starting sync.WaitGroup
		for ; started < count; started++ {
			send, err := newCommitter(brokers, topic, started)
			if err != nil {
				return err
			}
			starting.Add(1)
			go repeat(send, &meanPause, &seen, sync.OnceFunc(starting.Done))
		}
		starting.Wait()
		if err := json.NewEncoder(os.Stdout).Encode(seen.take()); err != nil {
			return err
		}
	}
	return nil
}

// describeTopic asks again while it reaches a node that does not know the new topic yet.
func describeTopic(brokers kgo.Opt, name string) (kadm.TopicDetail, error) {
	deadline := time.Now().Add(newTopicWait)
	for {
		topic, err := askForTopic(brokers, name)
		if !errors.Is(err, kerr.UnknownTopicOrPartition) || time.Now().After(deadline) {
			return topic, err
		}
		time.Sleep(retryPause)
	}
}

// askForTopic uses a new client, which has no cached response.
func askForTopic(brokers kgo.Opt, name string) (kadm.TopicDetail, error) {
	admin, err := kadm.NewOptClient(brokers)
	if err != nil {
		return kadm.TopicDetail{}, err
	}
	defer admin.Close()
	topics, err := admin.ListTopics(context.Background(), name)
	if err != nil {
		return kadm.TopicDetail{}, err
	}
	return topics[name], topics.Error()
}

// repeat commits for ever, one commit at a time. Only those that succeed count for the rate and the latency.
func repeat(send commit, meanPause *atomic.Int64, seen *tally, onSuccess func()) {
	for {
		seen.countSent()
		began := time.Now()
		if err := send(); err != nil {
			seen.countFailure(err.Error())
			time.Sleep(retryPause)
			continue
		}
		seen.countReceived(time.Since(began))
		onSuccess()
		time.Sleep(time.Duration(2 * rand.Float64() * float64(meanPause.Load())))
	}
}

// newOffsetCommitter commits as many partitions as a service has, for a group without members. Every commit advances all offsets.
func newOffsetCommitter(brokers kgo.Opt, topic kadm.TopicDetail, number int) (commit, error) {
	client, err := kgo.NewClient(brokers, kgo.DisableClientMetrics())
	if err != nil {
		return nil, err
	}
	offsets := make([]kmsg.OffsetCommitRequestTopicPartition, partitions)
	for partition := range offsets {
		offsets[partition].Default()
		offsets[partition].Partition = int32(partition)
	}
	request := kmsg.NewPtrOffsetCommitRequest()
	request.Group = fmt.Sprintf("%s-%d", topic.Topic, number)
	// The version of the request decides whether it carries the name or the id.
	request.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: topic.Topic, TopicID: topic.ID, Partitions: offsets}}
	return func() error {
		for partition := range offsets {
			offsets[partition].Offset++
		}
		response, err := request.RequestWith(context.Background(), client)
		if err != nil {
			return err
		}
		return checkCommitted(response)
	}, nil
}

func checkCommitted(response *kmsg.OffsetCommitResponse) error {
	if len(response.Topics) != 1 || len(response.Topics[0].Partitions) != partitions {
		return fmt.Errorf("the response does not name the %d partitions of the commit", partitions)
	}
	for _, partition := range response.Topics[0].Partitions {
		if err := kerr.ErrorForCode(partition.ErrorCode); err != nil {
			return err
		}
	}
	return nil
}

// newTransactionCommitter commits transactions of one record, always to the same partition.
func newTransactionCommitter(brokers kgo.Opt, topic kadm.TopicDetail, number int) (commit, error) {
	client, err := kgo.NewClient(brokers,
		kgo.DisableClientMetrics(),
		kgo.TransactionalID(fmt.Sprintf("%s-%d", topic.Topic, number)),
		kgo.DefaultProduceTopic(topic.Topic),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.ProducerLinger(0))
	if err != nil {
		return nil, err
	}
	ctx := context.Background()
	partition := int32(number % len(topic.Partitions))
	value := make([]byte, transactionValueBytes)
	return func() error {
		if err := client.BeginTransaction(); err != nil {
			return err
		}
		if err := client.ProduceSync(ctx, &kgo.Record{Partition: partition, Value: value}).FirstErr(); err != nil {
			return errors.Join(err, client.EndTransaction(ctx, kgo.TryAbort))
		}
		return client.EndTransaction(ctx, kgo.TryCommit)
	}, nil
}
