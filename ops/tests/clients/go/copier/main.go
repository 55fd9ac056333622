// A copier with franz-go, which uses the flow of transaction.version 2. ops/tests/README.md describes copiers.
//
//	copier BOOTSTRAP FROM TO GROUP TRANSACTIONAL-ID
package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// run copies until an error ends the session.
func run(bootstrap, from, to, group, id string) error {
	session, err := kgo.NewGroupTransactSession(kgo.SeedBrokers(strings.Split(bootstrap, ",")...),
		kgo.TransactionalID(id), kgo.TransactionTimeout(10*time.Second), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.MetadataMinAge(500*time.Millisecond),
		kgo.ConsumerGroup(group), kgo.ConsumeTopics(from), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.SessionTimeout(6*time.Second), kgo.HeartbeatInterval(time.Second), kgo.FetchMaxWait(500*time.Millisecond))
	if err != nil {
		return err
	}
	defer session.Close()
	ctx := context.Background()
	for {
		records := session.PollRecords(ctx, 500).Records()
		if len(records) == 0 {
			continue
		}
		if err := session.Begin(); err != nil {
			return err
		}
		var copies []*kgo.Record
		for _, record := range records {
			copies = append(copies, &kgo.Record{Topic: to, Partition: record.Partition, Key: record.Key, Value: record.Value})
		}
		failed := session.ProduceSync(ctx, copies...).FirstErr()
		if failed != nil {
			fmt.Println("aborts:", failed)
		}
		if _, err := session.End(ctx, kgo.TransactionEndTry(failed == nil && rand.IntN(50) > 0)); err != nil {
			return err
		}
	}
}

func main() {
	for {
		fmt.Println("starts again:", run(os.Args[1], os.Args[2], os.Args[3], os.Args[4], os.Args[5]))
		time.Sleep(200 * time.Millisecond)
	}
}
