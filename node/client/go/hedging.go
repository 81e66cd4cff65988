// When an attempt is late, and whether the budget allows a hedge. This file does no I/O and reads no clock.

package failover

import (
	"slices"
	"sync"
	"time"
)

const (
	// This leaves a node time for its own hedge, which is cheaper.
	delayMin        = 50 * time.Millisecond
	delayUnmeasured = 100 * time.Millisecond

	samplesMax = 64
	kindsMax   = 1024

	// The budget is counted in responses: this many pay for one hedge.
	hedgeCost = 64
	budgetMax = 4 * hedgeCost

	freeAfterLoss     = 10 * time.Second
	overdraftInterval = 250 * time.Millisecond
)

// kind groups the requests that have similar latency.
type kind struct {
	method   string
	resource string
	bucket   string
	hasKey   bool
	isCount  bool
}

// samples is a ring of the latest latencies.
type samples struct {
	latencies [samplesMax]time.Duration
	count     uint64
}

// standing is how an endpoint has done in its races.
type standing struct {
	// This is zero if the endpoint has won a race since.
	lostAt      time.Time
	overdrawnAt time.Time
}

// hedging is what a transport has measured, and how many hedges it may still send. Its zero value has a full budget.
type hedging struct {
	lock      sync.Mutex
	samples   map[kind]*samples
	standings map[*endpoint]*standing
	spent     int
}

// record notes a response.
func (h *hedging) record(of kind, latency time.Duration) {
	h.lock.Lock()
	defer h.lock.Unlock()

	h.spent = max(0, h.spent-1)

	ring := h.samples[of]
	if ring == nil {
		if h.samples == nil || len(h.samples) >= kindsMax {
			h.samples = map[kind]*samples{}
		}
		ring = &samples{}
		h.samples[of] = ring
	}

	ring.latencies[ring.count%samplesMax] = latency
	ring.count++
}

// delay returns the silence after which a request is late: twice the 90th percentile of its kind.
func (h *hedging) delay(of kind) time.Duration {
	h.lock.Lock()
	defer h.lock.Unlock()

	ring := h.samples[of]
	if ring == nil {
		return delayUnmeasured
	}

	sorted := slices.Clone(ring.latencies[:min(ring.count, samplesMax)])
	slices.Sort(sorted)
	return max(delayMin, 2*sorted[(len(sorted)-1)*9/10])
}

// admit tells whether a late attempt at an endpoint gets a hedge, and charges for it.
func (h *hedging) admit(at *endpoint, silence, delay time.Duration, now time.Time) bool {
	h.lock.Lock()
	defer h.lock.Unlock()

	standing := h.standingOf(at)

	// Another hedge has shown that a node or a connection is at fault. That does no work, so replacing it adds no load.
	if now.Sub(standing.lostAt) < freeAfterLoss {
		return true
	}

	if h.spent+hedgeCost <= budgetMax {
		h.spent += hedgeCost
		return true
	}

	// If all callers wait for a frozen node, no response refills the budget.
	isStuck := silence >= max(overdraftInterval, 2*delay)
	if isStuck && now.Sub(standing.overdrawnAt) >= overdraftInterval {
		standing.overdrawnAt = now
		return true
	}

	return false
}

func (h *hedging) noteWin(winner *endpoint) {
	h.noteLoss(winner, time.Time{})
}

func (h *hedging) noteLoss(loser *endpoint, at time.Time) {
	h.lock.Lock()
	defer h.lock.Unlock()

	h.standingOf(loser).lostAt = at
}

func (h *hedging) standingOf(at *endpoint) *standing {
	if h.standings == nil {
		h.standings = map[*endpoint]*standing{}
	}
	if h.standings[at] == nil {
		h.standings[at] = &standing{}
	}
	return h.standings[at]
}
