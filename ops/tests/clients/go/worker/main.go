// A worker with franz-go's share consumer. ops/tests/README.md describes workers.
//
//	worker BOOTSTRAP TOPIC GROUP MAX-RECORDS [record_limit]
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var outcomes = map[byte]kgo.AckStatus{'a': kgo.AckAccept, 'r': kgo.AckRelease, 'x': kgo.AckReject}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func note(event string, job *kgo.Record) {
	fmt.Println(event, time.Now().UnixMicro(), job.Partition, job.Offset, job.DeliveryCount(), string(job.Value))
}

func main() {
	// By partition: whether all its acknowledgements since the last poll have counted.
	var counted sync.Map
	limit := must(strconv.Atoi(os.Args[4]))
	options := []kgo.Opt{kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.ConsumeTopics(os.Args[2]), kgo.ShareGroup(os.Args[3]),
		kgo.ShareMaxRecords(int32(limit)), kgo.MetadataMinAge(500 * time.Millisecond), kgo.FetchMaxWait(500 * time.Millisecond),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			for _, result := range results {
				counted.LoadOrStore(result.Partition, true)
				if result.Err != nil {
					counted.Store(result.Partition, false)
					fmt.Println("continues:", result.Err)
				}
			}
		})}
	if len(os.Args) > 5 {
		options = append(options, kgo.ShareMaxRecordsStrict())
	}
	client, ctx := must(kgo.NewClient(options...)), context.Background()
	for {
		fetches := client.PollRecords(ctx, limit)
		fetches.EachError(func(_ string, _ int32, err error) { fmt.Println("continues:", err) })
		counted.Clear()
		for job := range fetches.RecordsAll() {
			note("received", job)
			fields := strings.Split(string(job.Value), ":")
			time.Sleep(must(time.ParseDuration(fields[1] + "ms")))
			note("acknowledges", job)
			job.Ack(outcomes[fields[0][min(int(job.DeliveryCount()), len(fields[0]))-1]])
		}
		if err := client.FlushAcks(ctx); err != nil {
			log.Fatal(err)
		}
		for job := range fetches.RecordsAll() {
			if all, _ := counted.Load(job.Partition); all == true {
				note("confirmed", job)
			}
		}
	}
}
