package main

import (
	"math"
	"slices"
	"sync"
	"time"
)

// A report describes the work of all clients in one interval.
type report struct {
	Sent int `json:"sent"`
	// Records that were sent, also in earlier intervals, and have not been received.
	Outstanding int `json:"outstanding"`
	// From sending to receipt, of the records that were received in the interval. For a commit, until its response.
	Delivery    latencies `json:"delivery"`
	Failures    int       `json:"failures"`
	LastFailure string    `json:"last_failure"`
}

type latencies struct {
	Count int     `json:"count"`
	P50Ms float64 `json:"p50_ms"`
	P99Ms float64 `json:"p99_ms"`
}

func summarize(times []time.Duration) latencies {
	if len(times) == 0 {
		return latencies{}
	}
	slices.Sort(times)
	percentile := func(share float64) float64 {
		rank := int(math.Ceil(share * float64(len(times))))
		return float64(times[rank-1]) / float64(time.Millisecond)
	}
	return latencies{len(times), percentile(0.5), percentile(0.99)}
}

// A tally collects the next report from all clients.
type tally struct {
	lock       sync.Mutex
	next       report
	deliveries []time.Duration
}

func (t *tally) countSent() {
	t.lock.Lock()
	defer t.lock.Unlock()
	t.next.Sent++
	t.next.Outstanding++
}

func (t *tally) countReceived(latency time.Duration) {
	t.lock.Lock()
	defer t.lock.Unlock()
	t.next.Outstanding--
	t.deliveries = append(t.deliveries, latency)
}

func (t *tally) countFailure(message string) {
	t.lock.Lock()
	defer t.lock.Unlock()
	t.next.Failures++
	t.next.LastFailure = message
}

// take returns the report and begins a new interval.
func (t *tally) take() report {
	t.lock.Lock()
	taken, deliveries := t.next, t.deliveries
	t.next, t.deliveries = report{Outstanding: taken.Outstanding}, nil
	t.lock.Unlock()
	taken.Delivery = summarize(deliveries)
	return taken
}
