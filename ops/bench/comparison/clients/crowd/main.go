// Command crowd runs many small clients against a Kafka cluster.
//
//	crowd services BROKERS            each service has its own topic, client and consumer group
//	crowd commits BROKERS TOPIC       each client commits the offsets of its own group
//	crowd transactions BROKERS TOPIC  each client commits transactions
//
// Each line of the standard input sets the load with two numbers. The first is the number of clients, which can only grow. The
// second is the number of records that the services send together in a second, or the mean pause between a client's commits in
// milliseconds. When that load runs, the program responds with a line of JSON about the time since its previous response. It
// ends with its input.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	partitions = 6
	replicas   = 3
	// Set-up is done in portions, so that a cluster on a small machine does not miss its own heartbeats.
	topicsPerRequest = 50
	servicesAtOnce   = 100
	// For one portion of topics.
	leadersWaitMax = 2 * time.Minute
)

var errUsage = errors.New("usage: crowd services BROKERS, or crowd commits|transactions BROKERS TOPIC")

func main() {
	if err := run(os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

func run(arguments []string) error {
	if len(arguments) < 2 {
		return errUsage
	}
	mode := arguments[0]
	brokers := kgo.SeedBrokers(strings.Split(arguments[1], ",")...)
	switch {
	case mode == "services" && len(arguments) == 2:
		return runServices(brokers)
	case mode == "commits" && len(arguments) == 3:
		return runCommitters(brokers, arguments[2], newOffsetCommitter)
	case mode == "transactions" && len(arguments) == 3:
		return runCommitters(brokers, arguments[2], newTransactionCommitter)
	}
	return errUsage
}

func runServices(brokers kgo.Opt) error {
	var seen tally
	var services []*service
	stopSending := func() {}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		var count, rate int
		if _, err := fmt.Sscanln(input.Text(), &count, &rate); err != nil || count < len(services) || rate < 0 {
			return fmt.Errorf("invalid load %q: expected at least %d services, and a rate", input.Text(), len(services))
		}
		stopSending()
		if count > len(services) {
			added, err := startServices(brokers, &seen, len(services), count)
			if err != nil {
				return err
			}
			services = append(services, added...)
		}
		if count > 0 && rate > 0 {
			stopSending = startSending(services, float64(rate))
		}
		if err := json.NewEncoder(os.Stdout).Encode(seen.take()); err != nil {
			return err
		}
	}
	return nil
}

// startServices returns the services with the numbers from first to before end, when each has received its first records.
func startServices(brokers kgo.Opt, seen *tally, first, end int) ([]*service, error) {
	var names []string
	for number := first; number < end; number++ {
		names = append(names, fmt.Sprintf("service-%d", number))
	}
	if err := createTopics(brokers, names); err != nil {
		return nil, err
	}
	var services []*service
	for _, name := range names {
		started := &service{name: name, tally: seen}
		if err := started.start(brokers); err != nil {
			return nil, err
		}
		services = append(services, started)
	}
	for _, each := range services {
		<-each.assigned
	}
	primeAll(services)
	return services, nil
}

func createTopics(brokers kgo.Opt, names []string) error {
	admin, err := kadm.NewOptClient(brokers)
	if err != nil {
		return err
	}
	defer admin.Close()
	admin.SetTimeoutMillis(60_000)
	for portion := range slices.Chunk(names, topicsPerRequest) {
		created, err := admin.CreateTopics(context.Background(), partitions, replicas, nil, portion...)
		if err == nil {
			err = created.Error()
		}
		if err != nil {
			return fmt.Errorf("creating topics from %s on: %w", portion[0], err)
		}
		if err := awaitLeaders(admin, portion); err != nil {
			return fmt.Errorf("waiting for the leaders of the topics from %s on: %w", portion[0], err)
		}
	}
	return nil
}

// awaitLeaders returns when each partition of the topics is served. Kafka confirms a topic before its brokers know it, and some
// consumers that join that early never fetch.
func awaitLeaders(admin *kadm.Client, topics []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), leadersWaitMax)
	defer cancel()
	for {
		ends, err := admin.ListEndOffsets(ctx, topics...)
		err = errors.Join(err, ends.Error())
		if err == nil && len(ends) == len(topics) {
			return nil
		}
		if ctx.Err() != nil {
			return errors.Join(ctx.Err(), err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// primeAll passes one record through every partition. Otherwise a service that rarely sends would still be opening connections,
// and the brokers creating files, during the measurement.
func primeAll(services []*service) {
	slots := make(chan struct{}, servicesAtOnce)
	var running sync.WaitGroup
	for _, each := range services {
		slots <- struct{}{}
		running.Go(func() {
			each.prime()
			<-slots
		})
	}
	running.Wait()
}

// startSending sends records from random services to random partitions, as a Poisson process. It keeps to its schedule however
// slowly the brokers respond.
func startSending(services []*service, rate float64) (stop func()) {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		for due := time.Now(); ; {
			due = due.Add(time.Duration(rand.ExpFloat64() / rate * float64(time.Second)))
			select {
			case <-ctx.Done():
				return
			case <-time.After(time.Until(due)):
				services[rand.N(len(services))].send(rand.Int32N(partitions))
			}
		}
	}()
	return stop
}
