// The load of the measure `queues`, through franz-go. Creates its topic, and prints its figures as JSON; any error ends it with 1.
//
//	queueload [flags] fill|acks|latency|failover|delayed BOOTSTRAP TOPIC
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

var (
	warm       = flag.Duration("warm", time.Second, "load that does not count; delayed: the time for sending")
	duration   = flag.Duration("duration", 5*time.Second, "load that counts; delayed: the time in which the records become due")
	records    = flag.Int("records", 1_000_000, "records of 100 bytes to write")
	workers    = flag.Int("workers", 1, "acks, delayed: workers, each with its own client")
	groups     = flag.Int("groups", 1, "share groups that begin at the first record: TOPIC-0, TOPIC-1 and so on")
	partitions = flag.Int("partitions", 6, "partitions of the topic")
	leader     = flag.Int("leader", 1, "the node that leads partition 0")
	pid        = flag.Int("pid", 0, "failover: the process of that node")
	plain      = flag.Bool("plain", false, "latency: use an ordinary consumer")
	shuffled   = flag.Bool("shuffled", false, "delayed: records become due in random order")
	ctx        = context.Background()
)

type figures map[string]float64

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func ms(span time.Duration) float64 { return span.Seconds() * 1000 }

// connect returns a client that retries soon, so that a failover measures the brokers. Batches are as large as Java's.
func connect(more ...kgo.Opt) *kgo.Client {
	return must(kgo.NewClient(append([]kgo.Opt{kgo.SeedBrokers(strings.Split(flag.Arg(1), ",")...), kgo.DefaultProduceTopic(flag.Arg(2)),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerBatchMaxBytes(16384), kgo.UnknownTopicRetries(-1),
		kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.MetadataMinAge(50 * time.Millisecond), kgo.FetchMaxWait(500 * time.Millisecond),
		kgo.RetryBackoffFn(func(int) time.Duration { return 50 * time.Millisecond })}, more...)...))
}

func worker(more ...kgo.Opt) *kgo.Client {
	return connect(append(more, kgo.ConsumeTopics(flag.Arg(2)), kgo.ShareGroup(flag.Arg(2)+"-0"))...)
}

func create() {
	client, topic := connect(), kmsg.CreateTopicsRequestTopic{Topic: flag.Arg(2), NumPartitions: -1, ReplicationFactor: -1}
	defer client.Close()
	for partition := range int32(*partitions) {
		first := partition + int32(*leader) - 1
		topic.ReplicaAssignment = append(topic.ReplicaAssignment,
			kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: partition, Replicas: []int32{first%3 + 1, (first+1)%3 + 1, (first+2)%3 + 1}})
	}
	if flag.Arg(0) == "delayed" {
		topic.Configs = []kmsg.CreateTopicsRequestTopicConfig{{Name: "delivery.delay.max.ms", Value: new("86400000")}}
	}
	request := kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{topic}, TimeoutMillis: 30_000}
	check(kerr.ErrorForCode(must(request.RequestWith(ctx, client)).Topics[0].ErrorCode))
	for group := range *groups {
		request := kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: fmt.Sprint(flag.Arg(2), "-", group),
			Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "share.auto.offset.reset", Value: new("earliest")}}}}}
		check(kerr.ErrorForCode(must(request.RequestWith(ctx, client)).Resources[0].ErrorCode))
	}
}

// send writes a record that begins with a number.
func send(client *kgo.Client, number int, headers ...kgo.RecordHeader) {
	value := make([]byte, 100)
	binary.BigEndian.PutUint64(value, uint64(number))
	client.Produce(ctx, &kgo.Record{Value: value, Headers: headers}, func(_ *kgo.Record, err error) { check(err) })
}

// receive passes on the number of each record. The next poll accepts the records of a share group.
func receive(client *kgo.Client, each func(number int)) {
	for {
		fetches := client.PollFetches(ctx)
		check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) { each(int(binary.BigEndian.Uint64(record.Value))) })
	}
}

func fill() figures {
	client, began := connect(), time.Now()
	defer client.Close()
	for number := range *records {
		send(client, number)
	}
	check(client.Flush(ctx))
	return figures{"per_s": float64(*records) / time.Since(began).Seconds()}
}

// acceptOne takes a record, accepts it and waits for the response.
func acceptOne(client *kgo.Client) {
	for client.PollRecords(ctx, 1).NumRecords() == 0 {
	}
	client.MarkAcks(kgo.AckAccept)
	check(client.FlushAcks(ctx))
}

// acks counts the confirmed acknowledgements of workers that take one record at a time from a backlog.
func acks() figures {
	fill()
	var confirmed, failed atomic.Int64
	var joining sync.WaitGroup
	for range *workers {
		client := worker(kgo.ShareMaxRecords(1), kgo.ShareMaxRecordsStrict(), kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			if results.Ok() {
				confirmed.Add(int64(len(results)))
			} else {
				failed.Add(1)
			}
		}))
		joining.Add(1)
		go func() {
			acceptOne(client)
			joining.Done()
			for {
				acceptOne(client)
			}
		}()
	}
	joining.Wait()
	time.Sleep(*warm)
	before, began := confirmed.Load(), time.Now()
	time.Sleep(*duration)
	if confirmed.Load() >= int64(*records) {
		log.Fatalf("the backlog of %d records was too short", *records)
	}
	return figures{"per_s": float64(confirmed.Load()-before) / time.Since(began).Seconds(), "failed": float64(failed.Load())}
}

// latency sends 200 single records a second to a waiting consumer.
func latency() figures {
	const interval = 5 * time.Millisecond
	consumer := worker
	if *plain {
		consumer = connect
	}
	producer, began, arrivals := connect(kgo.ProducerLinger(0)), time.Now(), make(chan time.Duration, (*warm+*duration)/interval)
	go receive(consumer(kgo.ConsumeTopics(flag.Arg(2))), func(sent int) { arrivals <- time.Since(began) - time.Duration(sent) })
	phase := func(count int, interval time.Duration) (taken []time.Duration) {
		pace := time.Tick(interval)
		for range count {
			<-pace
			send(producer, int(time.Since(began)))
		}
		for range count {
			taken = append(taken, <-arrivals)
		}
		slices.Sort(taken)
		return taken
	}
	phase(*partitions, interval) // Joins the group.
	// A JVM compiles its code after a number of calls, so these come faster.
	for until := time.Now().Add(*warm); time.Now().Before(until); {
		phase(100, time.Millisecond)
	}
	taken := phase(int(*duration/interval), interval)
	return figures{"p50_ms": ms(taken[len(taken)/2]), "p99_ms": ms(taken[len(taken)*99/100])}
}

// failover kills the leader of a backlog, and waits for the next record.
func failover() figures {
	if *pid <= 1 {
		log.Fatal("failover needs -pid")
	}
	fill()
	client := worker(kgo.ShareMaxRecords(1), kgo.ShareMaxRecordsStrict())
	for range 20 {
		acceptOne(client)
	}
	time.Sleep(*warm)
	// A record that the client has fetched ahead would pass for the first delivery of the next leader.
	for tries := 0; tries < 5 && client.BufferedFetchRecords() > 0; tries++ {
		acceptOne(client)
		time.Sleep(*warm)
	}
	request := kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: new(flag.Arg(2))}}}
	if node := must(request.RequestWith(ctx, client)).Topics[0].Partitions[0].Leader; int(node) != *leader || client.BufferedFetchRecords() > 0 {
		log.Fatalf("node %d leads, not %d, or the client has fetched ahead", node, *leader)
	}
	killed := time.Now()
	check(syscall.Kill(*pid, syscall.SIGKILL))
	for client.PollRecords(ctx, 1).NumRecords() == 0 {
	}
	return figures{"ms": ms(time.Since(killed))}
}

// delayed sends all records before the first is due. It gives up on those that have not come 15 s after the last is due.
func delayed() figures {
	first, ranks := time.Now().Add(*warm), rand.Perm(*records)
	if !*shuffled {
		slices.Sort(ranks)
	}
	dueMs := func(rank int) int64 { return first.UnixMilli() + duration.Milliseconds()*int64(rank)/int64(*records) }
	var lock sync.Mutex
	seen, lateMs, early, complete := make([]bool, *records), make([]int64, 0, *records), 0.0, make(chan struct{})
	for range *workers {
		go receive(worker(), func(rank int) {
			late := time.Now().UnixMilli() - dueMs(rank)
			lock.Lock()
			defer lock.Unlock()
			if late < 0 {
				early++
			}
			if !seen[rank] {
				if seen[rank], lateMs = true, append(lateMs, late); len(lateMs) == *records {
					close(complete)
				}
			}
		})
	}
	producer := connect()
	for _, rank := range ranks {
		send(producer, rank, kgo.RecordHeader{Key: "deliver-at", Value: strconv.AppendInt(nil, dueMs(rank), 10)})
	}
	check(producer.Flush(ctx))
	if over := time.Since(first); over > 0 {
		log.Fatalf("sending ended %v after the first record was due; allow more time", over)
	}
	select {
	case <-complete:
	case <-time.After(time.Until(first) + *duration + 15*time.Second):
	}
	lock.Lock()
	if len(lateMs) == 0 {
		log.Fatal("no record was delivered")
	}
	slices.Sort(lateMs)
	return figures{"early": early, "missing": float64(*records - len(lateMs)), "late_p50_ms": float64(lateMs[len(lateMs)/2]),
		"late_max_ms": float64(lateMs[len(lateMs)-1])}
}

func main() {
	flag.Parse()
	mode, found := map[string]func() figures{"fill": fill, "acks": acks, "latency": latency, "failover": failover, "delayed": delayed}[flag.Arg(0)]
	if !found || flag.NArg() != 3 {
		fmt.Fprintln(os.Stderr, "usage: queueload [flags] fill|acks|latency|failover|delayed BOOTSTRAP TOPIC")
		os.Exit(2)
	}
	create()
	check(json.NewEncoder(os.Stdout).Encode(mode()))
}
