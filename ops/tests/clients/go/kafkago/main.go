// Driver of segmentio/kafka-go.
package main

import (
	"context"
	"errors"
	"os"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	"github.com/segmentio/kafka-go"
	"github.com/segmentio/kafka-go/sasl"
	"github.com/segmentio/kafka-go/sasl/plain"
	"github.com/segmentio/kafka-go/sasl/scram"

	"strandline.compat/driver"
)

var (
	servers = strings.Split(os.Args[len(os.Args)-1], ",")
	member  *driver.Member
	group   *kafka.ConsumerGroup
	stopped chan struct{}
	codecs  = map[string]kafka.Compression{"none": 0, "gzip": kafka.Gzip, "snappy": kafka.Snappy, "lz4": kafka.Lz4, "zstd": kafka.Zstd}
)

// mechanism returns how to log in, nil if the cluster does not want it.
func mechanism(login *driver.Login) (sasl.Mechanism, error) {
	switch {
	case login == nil || login.Certificate != "":
		return nil, nil
	case login.Mechanism == "PLAIN":
		return plain.Mechanism{Username: login.User, Password: login.Password}, nil
	case login.Mechanism == "SCRAM-SHA-256":
		return scram.Mechanism(scram.SHA256, login.User, login.Password)
	case login.Mechanism == "SCRAM-SHA-512":
		return scram.Mechanism(scram.SHA512, login.User, login.Password)
	}
	return nil, driver.NotAvailable("no " + login.Mechanism)
}

func transport() (*kafka.Transport, error) {
	login := driver.LoginOf()
	mechanism, err := mechanism(login)
	transport := &kafka.Transport{SASL: mechanism}
	if login != nil {
		transport.TLS = login.TLS()
	}
	return transport, err
}

func dialer() (*kafka.Dialer, error) {
	login := driver.LoginOf()
	mechanism, err := mechanism(login)
	dialer := &kafka.Dialer{Timeout: 10 * time.Second, DualStack: true, SASLMechanism: mechanism}
	if login != nil {
		dialer.TLS = login.TLS()
	}
	return dialer, err
}

func withClient(work func(context.Context, *kafka.Client) (driver.Answer, error)) (driver.Answer, error) {
	transport, err := transport()
	if err != nil {
		return nil, err
	}
	defer transport.CloseIdleConnections()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	return work(ctx, &kafka.Client{Addr: kafka.TCP(servers...), Transport: transport})
}

func version(driver.Request) (driver.Answer, error) {
	info, _ := debug.ReadBuildInfo()
	for _, dependency := range info.Deps {
		if dependency.Path == "github.com/segmentio/kafka-go" {
			return driver.Answer{"version": dependency.Version}, nil
		}
	}
	return driver.Answer{"version": "?"}, nil
}

func create(r driver.Request) (driver.Answer, error) {
	return withClient(func(ctx context.Context, client *kafka.Client) (driver.Answer, error) {
		topic := kafka.TopicConfig{Topic: r.Topic, NumPartitions: int(r.Partitions), ReplicationFactor: int(r.Replicas)}
		answer, err := client.CreateTopics(ctx, &kafka.CreateTopicsRequest{Topics: []kafka.TopicConfig{topic}})
		if err != nil {
			return nil, err
		}
		return nil, answer.Errors[r.Topic]
	})
}

func produce(r driver.Request) (driver.Answer, error) {
	if r.Idempotent != nil && *r.Idempotent {
		return nil, driver.NotAvailable("no idempotence")
	}
	transport, err := transport()
	if err != nil {
		return nil, err
	}
	pace := driver.NewPace(r.Rate)
	writer := &kafka.Writer{Addr: kafka.TCP(servers...), Topic: r.Topic, Transport: transport, Balancer: &kafka.Hash{},
		RequiredAcks: kafka.RequireAll, Compression: codecs[r.Codec], BatchTimeout: 5 * time.Millisecond, BatchSize: 1000,
		MaxAttempts: 100, WriteBackoffMax: time.Second, AllowAutoTopicCreation: true, Async: true,
		Completion: func(messages []kafka.Message, err error) {
			for _, message := range messages {
				pace.Acknowledged(message.WriterData.(time.Time), err)
			}
		}}
	for n := range r.Count {
		pace.Due(n)
		key, value := driver.Record(r.Tag, n)
		message := kafka.Message{Key: key, Value: value, WriterData: time.Now()}
		if err := write(writer, message); err != nil {
			return nil, err
		}
	}
	if err := writer.Close(); err != nil {
		return nil, err
	}
	return pace.Answer(r.Count), nil
}

// write waits until a topic that the first record creates has leaders: the client reports that instead of trying again.
func write(writer *kafka.Writer, message kafka.Message) error {
	until := time.Now().Add(30 * time.Second)
	for {
		err := writer.WriteMessages(context.Background(), message)
		missing := errors.Is(err, kafka.UnknownTopicOrPartition) || errors.Is(err, kafka.LeaderNotAvailable)
		if !missing || time.Now().After(until) {
			return err
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func join(r driver.Request) (driver.Answer, error) {
	if r.Protocol != "classic" {
		return nil, driver.NotAvailable("eager assignors only")
	}
	dialer, err := dialer()
	if err != nil {
		return nil, err
	}
	if member, err = driver.NewMember(r); err != nil {
		return nil, err
	}
	group, err = kafka.NewConsumerGroup(kafka.ConsumerGroupConfig{ID: r.Group, Brokers: servers, Dialer: dialer, Topics: r.Topics(),
		GroupBalancers: []kafka.GroupBalancer{kafka.RangeGroupBalancer{}}, StartOffset: kafka.FirstOffset,
		SessionTimeout: 10 * time.Second, HeartbeatInterval: time.Second, RebalanceTimeout: 20 * time.Second})
	if err != nil {
		return nil, err
	}
	stopped = make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			generation, err := group.Next(context.Background())
			if errors.Is(err, kafka.ErrGroupClosed) {
				return
			}
			if err != nil {
				// While a coordinator moves this is an error; the next call tries again.
				time.Sleep(100 * time.Millisecond)
				continue
			}
			for _, place := range generation.Assignments[r.Topic] {
				generation.Start(func(ctx context.Context) { read(ctx, generation, dialer, r.Topic, place) })
			}
		}
	}()
	return nil, nil
}

// read reads a partition until the generation ends, and commits what it has read.
func read(ctx context.Context, generation *kafka.Generation, dialer *kafka.Dialer, topic string, place kafka.PartitionAssignment) {
	mine := []int32{int32(place.ID)}
	member.Owns(mine, true)
	defer member.Owns(mine, false)
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: servers, Dialer: dialer, Topic: topic, Partition: place.ID,
		MinBytes: 1, MaxBytes: 10 << 20, MaxWait: 500 * time.Millisecond})
	defer reader.Close()
	if err := reader.SetOffset(place.Offset); err != nil {
		member.Fail(err)
		return
	}
	for {
		message, err := reader.ReadMessage(ctx)
		if err == nil {
			member.Row(int32(message.Partition), message.Offset, message.Key, message.Value)
			continue
		}
		if ctx.Err() == nil {
			// A leader died; the reader finds the next one.
			time.Sleep(100 * time.Millisecond)
			continue
		}
		for partition, offset := range member.Take(mine) {
			offsets := map[string]map[int]int64{topic: {int(partition): offset}}
			if err := generation.CommitOffsets(offsets); err != nil {
				println("commit:", err.Error())
			}
		}
		return
	}
}

func state(driver.Request) (driver.Answer, error) { return member.State(), nil }

func leave(driver.Request) (driver.Answer, error) {
	err := group.Close()
	<-stopped
	return member.State(), err
}

func partitions(ctx context.Context, client *kafka.Client, topic string) ([]kafka.Partition, error) {
	metadata, err := client.Metadata(ctx, &kafka.MetadataRequest{Topics: []string{topic}})
	if err != nil {
		return nil, err
	}
	return metadata.Topics[0].Partitions, metadata.Topics[0].Error
}

func lookup(r driver.Request) (driver.Answer, error) {
	return withClient(func(ctx context.Context, client *kafka.Client) (driver.Answer, error) {
		found, err := partitions(ctx, client, r.Topic)
		if err != nil {
			return nil, err
		}
		asked := make([]kafka.OffsetRequest, len(found))
		for n, partition := range found {
			asked[n] = kafka.TimeOffsetOf(partition.ID, time.UnixMilli(r.Timestamp))
		}
		answer, err := client.ListOffsets(ctx, &kafka.ListOffsetsRequest{Topics: map[string][]kafka.OffsetRequest{r.Topic: asked}})
		if err != nil {
			return nil, err
		}
		offsets := map[int]int64{}
		for _, partition := range answer.Topics[r.Topic] {
			offsets[partition.Partition] = -1
			for offset := range partition.Offsets {
				offsets[partition.Partition] = offset
			}
		}
		return driver.Answer{"offsets": offsets}, nil
	})
}

func configs(r driver.Request) (driver.Answer, error) {
	return withClient(func(ctx context.Context, client *kafka.Client) (driver.Answer, error) {
		change := kafka.IncrementalAlterConfigsRequestResource{ResourceType: kafka.ResourceTypeTopic, ResourceName: r.Topic,
			Configs: []kafka.IncrementalAlterConfigsRequestConfig{{Name: r.Key, Value: r.Value, ConfigOperation: kafka.ConfigOperationSet}}}
		altered, err := client.IncrementalAlterConfigs(ctx,
			&kafka.IncrementalAlterConfigsRequest{Resources: []kafka.IncrementalAlterConfigsRequestResource{change}})
		if err != nil {
			return nil, err
		}
		if err := altered.Resources[0].Error; err != nil {
			return nil, err
		}
		asked := kafka.DescribeConfigRequestResource{ResourceType: kafka.ResourceTypeTopic, ResourceName: r.Topic, ConfigNames: []string{r.Key}}
		described, err := client.DescribeConfigs(ctx, &kafka.DescribeConfigsRequest{Resources: []kafka.DescribeConfigRequestResource{asked}})
		if err != nil {
			return nil, err
		}
		return driver.Answer{"value": described.Resources[0].ConfigEntries[0].ConfigValue}, nil
	})
}

func groups(r driver.Request) (driver.Answer, error) {
	return withClient(func(ctx context.Context, client *kafka.Client) (driver.Answer, error) {
		// Each broker lists the groups that it coordinates.
		listed, mutex, all := false, sync.Mutex{}, sync.WaitGroup{}
		for _, server := range servers {
			all.Go(func() {
				answer, err := client.ListGroups(ctx, &kafka.ListGroupsRequest{Addr: kafka.TCP(server)})
				mutex.Lock()
				defer mutex.Unlock()
				for _, group := range groupsOf(answer, err) {
					listed = listed || group.GroupID == r.Group
				}
			})
		}
		all.Wait()
		described, err := client.DescribeGroups(ctx, &kafka.DescribeGroupsRequest{GroupIDs: []string{r.Group}})
		if err != nil {
			return nil, err
		}
		found, err := partitions(ctx, client, r.Topic)
		if err != nil {
			return nil, err
		}
		asked := make([]int, len(found))
		for n, partition := range found {
			asked[n] = partition.ID
		}
		offsets, err := client.OffsetFetch(ctx, &kafka.OffsetFetchRequest{GroupID: r.Group, Topics: map[string][]int{r.Topic: asked}})
		if err != nil {
			return nil, err
		}
		committed := map[int]int64{}
		for _, partition := range offsets.Topics[r.Topic] {
			if partition.CommittedOffset >= 0 {
				committed[partition.Partition] = partition.CommittedOffset
			}
		}
		return driver.Answer{"listed": listed, "state": described.Groups[0].GroupState, "committed": committed}, nil
	})
}

func groupsOf(answer *kafka.ListGroupsResponse, err error) []kafka.ListGroupsResponseGroup {
	if err != nil {
		println("list:", err.Error())
		return nil
	}
	return answer.Groups
}

func remove(r driver.Request) (driver.Answer, error) {
	return withClient(func(ctx context.Context, client *kafka.Client) (driver.Answer, error) {
		groups, err := client.DeleteGroups(ctx, &kafka.DeleteGroupsRequest{GroupIDs: []string{r.Group}})
		if err != nil {
			return nil, err
		}
		if err := groups.Errors[r.Group]; err != nil {
			return nil, err
		}
		topics, err := client.DeleteTopics(ctx, &kafka.DeleteTopicsRequest{Topics: []string{r.Topic}})
		if err != nil {
			return nil, err
		}
		return nil, topics.Errors[r.Topic]
	})
}

func main() {
	driver.Serve(map[string]driver.Handler{"version": version, "create": create, "produce": produce, "join": join,
		"state": state, "leave": leave, "lookup": lookup, "configs": configs, "groups": groups, "delete": remove})
}
