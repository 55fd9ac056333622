// The load of the measure `transactions`, through franz-go. Prints its figures as JSON; any error ends it with 1.
//
//	transactload [flags] loop|rate|bulk BOOTSTRAP TOPIC
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
)

var (
	warm       = flag.Duration("warm", time.Second, "load that does not count")
	duration   = flag.Duration("duration", 5*time.Second, "load that counts")
	older      = flag.Bool("older", false, "use the requests of Kafka 3.9, and so the flow before transaction.version 2")
	partitions = flag.Int("partitions", 1, "rate: partitions of the topic")
	producers  = flag.Int("producers", 1, "rate: producers, each with its own client")
	input      = flag.String("input", "", "loop: the topic to copy from")
	commit     = flag.Duration("commit", 0, "bulk: time from the begin of a transaction until its flush and commit; 0 for an idempotent producer")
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

func options(more ...kgo.Opt) []kgo.Opt {
	all := []kgo.Opt{kgo.SeedBrokers(strings.Split(flag.Arg(1), ",")...), kgo.DefaultProduceTopic(flag.Arg(2)),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerLinger(0), kgo.MetadataMinAge(250 * time.Millisecond)}
	if *older {
		all = append(all, kgo.MaxVersions(kversion.V3_9_0()))
	}
	return append(all, more...)
}

func transactional() kgo.Opt { return kgo.TransactionalID("load-" + rand.Text()) }

// repeat has each worker do its work again and again for a span of time, and lets it finish the last. Returns all durations.
func repeat(span time.Duration, workers []func()) []time.Duration {
	until, taken := time.Now().Add(span), make([][]time.Duration, len(workers))
	var running sync.WaitGroup
	for n, work := range workers {
		running.Go(func() {
			for before := time.Now(); before.Before(until); before = time.Now() {
				work()
				taken[n] = append(taken[n], time.Since(before))
			}
		})
	}
	running.Wait()
	return slices.Concat(taken...)
}

func measure(workers ...func()) figures {
	repeat(*warm, workers)
	began := time.Now()
	taken := repeat(*duration, workers)
	seconds := time.Since(began).Seconds()
	slices.Sort(taken)
	ms := func(percent int) float64 { return taken[len(taken)*percent/100].Seconds() * 1000 }
	return figures{"per_s": float64(len(taken)) / seconds, "p50_ms": ms(50), "p99_ms": ms(99)}
}

// loop takes one record, writes it, and commits it with its offset. The input is there in advance.
func loop() figures {
	filler := must(kgo.NewClient(options(kgo.DefaultProduceTopic(*input))...))
	// More than any broker copies: one record in 0.1 ms.
	for range (*warm + *duration) / (100 * time.Microsecond) {
		filler.Produce(ctx, &kgo.Record{Value: make([]byte, 100)}, func(_ *kgo.Record, err error) { check(err) })
	}
	check(filler.Flush(ctx))
	filler.Close()
	session := must(kgo.NewGroupTransactSession(options(transactional(), kgo.ConsumerGroup("load-"+rand.Text()),
		kgo.ConsumeTopics(*input), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...))
	defer session.Close()
	copyOne := func() {
		fetches := session.PollRecords(ctx, 1)
		check(fetches.Err())
		check(session.Begin())
		check(session.ProduceSync(ctx, &kgo.Record{Value: fetches.Records()[0].Value}).FirstErr())
		if !must(session.End(ctx, kgo.TryCommit)) {
			log.Fatal("a transaction was aborted")
		}
	}
	copyOne() // Joins the group.
	return measure(copyOne)
}

// rate has each producer commit one record of 100 bytes after the other, to its own partition if there are enough.
func rate() figures {
	work := make([]func(), *producers)
	var running sync.WaitGroup
	starting := make(chan struct{}, 50)
	for n := range work {
		client := must(kgo.NewClient(options(transactional(), kgo.RecordPartitioner(kgo.ManualPartitioner()))...))
		work[n] = func() {
			check(client.BeginTransaction())
			check(client.ProduceSync(ctx, &kgo.Record{Partition: int32(n % *partitions), Value: make([]byte, 100)}).FirstErr())
			check(client.EndTransaction(ctx, kgo.TryCommit))
		}
		// The first transaction connects and gets the producer id.
		starting <- struct{}{}
		running.Go(func() { work[n](); <-starting })
	}
	running.Wait()
	return measure(work...)
}

// bulk writes records of 1 KiB as fast as one producer can. Records count when they are acknowledged, or committed.
func bulk() figures {
	settings := options(kgo.ProducerLinger(5*time.Millisecond), kgo.MaxBufferedRecords(4096))
	if *commit > 0 {
		settings = append(settings, transactional())
	}
	client := must(kgo.NewClient(settings...))
	value := make([]byte, 1024)
	rand.Read(value)
	write := func(span time.Duration) (records int) {
		for until := time.Now().Add(span); time.Now().Before(until); records += 16 {
			for range 16 {
				client.Produce(ctx, &kgo.Record{Value: value}, func(_ *kgo.Record, err error) { check(err) })
			}
		}
		check(client.Flush(ctx))
		return records
	}
	commits := 0
	phase := func(span time.Duration) (records int) {
		commits = 0
		if *commit == 0 {
			return write(span)
		}
		for until := time.Now().Add(span); time.Now().Before(until); commits++ {
			check(client.BeginTransaction())
			records += write(*commit)
			check(client.EndTransaction(ctx, kgo.TryCommit))
		}
		return records
	}
	phase(*warm)
	began := time.Now()
	records := phase(*duration)
	seconds := time.Since(began).Seconds()
	return figures{"mb_per_s": float64(records*len(value)) / seconds / 1e6, "commits_per_s": float64(commits) / seconds}
}

func main() {
	flag.Parse()
	mode, found := map[string]func() figures{"loop": loop, "rate": rate, "bulk": bulk}[flag.Arg(0)]
	if !found || flag.NArg() != 3 {
		fmt.Fprintln(os.Stderr, "usage: transactload [flags] loop|rate|bulk BOOTSTRAP TOPIC")
		os.Exit(2)
	}
	check(json.NewEncoder(os.Stdout).Encode(mode()))
}
