// Looks for a node that responds (rule 2 of docs/clients/overview.md#failover).

package failover

import (
	"context"
	"errors"
	"math"
	"net/http"
	"slices"
	"time"
)

const (
	quickProbes        = 10
	quickProbeInterval = 50 * time.Millisecond
	slowProbeInterval  = 500 * time.Millisecond
)

var kindOfProbes = kind{resource: "readyz"}

// search is the probes that one late attempt causes.
type search struct {
	*call
	// When this ends, so do the probes that are still silent.
	ctx  context.Context
	late *attempt
	// The search gives up once this is closed, or after this many probes have failed.
	stop        <-chan struct{}
	failuresMax int
	ended       chan *attempt
	started     []*attempt
}

// probeForHedge returns a probe that has succeeded, or nil if the late attempt ends sooner. The caller must release its route.
func (c *call) probeForHedge(late *attempt) *attempt {
	ctx, cancel := context.WithDeadline(c.request.Context(), c.deadline)
	defer cancel()

	s := search{call: c, ctx: ctx, late: late, stop: late.done, failuresMax: math.MaxInt, ended: make(chan *attempt)}
	found := s.run(0)

	if found != nil && late.isDone() {
		found.route.release()
		return nil
	}
	return found
}

// probeFirst returns the route for a write that cannot be hedged. The caller must release it.
//
// If no probe succeeds, the write goes to the given endpoint anyway. A node that is not ready still accepts some
// changes, such as those that repair its cluster, and its own response says best why it refuses the others.
func (c *call) probeFirst(to *endpoint) route {
	ctx, cancel := context.WithTimeout(c.request.Context(), min(c.AttemptTimeout, time.Until(c.deadline)))
	defer cancel()

	if ctx.Err() != nil {
		return to.acquire()
	}

	first := c.prepare(ctx, to.acquire(), newProbe(to))
	s := search{call: c, ctx: ctx, late: first, failuresMax: 1 + len(c.endpoints), ended: make(chan *attempt)}
	s.start(first)

	found := s.run(c.hedging.delay(kindOfProbes))
	if found == nil {
		first.abandon()
		if first.err != nil && first.took >= suspectAfter {
			first.leaveConnection()
		}
		return to.acquire()
	}

	c.hedging.record(kindOfProbes, found.took)
	if found != first {
		c.prefer(found.route, first)
	}
	return found.route
}

// run begins to probe after a delay. It returns the first probe that succeeds, with its route still held, or nil.
func (s *search) run(delay time.Duration) *attempt {
	timer := time.NewTimer(delay)
	defer timer.Stop()

	// On a slow cluster, a probe needs more time. Further ones would only add handshakes to the load.
	usualLatency := s.hedging.delay(s.kind()) / 2

	order := s.order()
	sent := 0
	failures := 0

	for failures < s.failuresMax {
		select {
		case <-timer.C:
			s.probe(order[sent%len(order)])
			sent++
			timer.Reset(max(probeInterval(sent), usualLatency))

		case probe := <-s.ended:
			if probe.err == nil && probe.response.StatusCode < 500 {
				return probe
			}
			probe.route.release()
			if !errors.Is(probe.err, errAbandoned) {
				failures++
			}

			// The delay is only for the sake of a probe that may still succeed.
			if sent == 0 && timer.Stop() {
				timer.Reset(0)
			}

		case <-s.stop:
			return nil
		case <-s.ctx.Done():
			return nil
		}
	}
	return nil
}

// order returns the other endpoints that are not in their backoff, and then that of the late attempt.
func (s *search) order() []*endpoint {
	var order []*endpoint
	for places := 1; places < len(s.endpoints); places++ {
		other := s.after(s.late.route.endpoint, places)
		if time.Now().After(s.notBefore[other.index]) {
			order = append(order, other)
		}
	}
	return append(order, s.late.route.endpoint)
}

func (s *search) probe(to *endpoint) {
	route := to.acquire()

	if s.needsNewConnection(route) {
		// Over HTTP/2, the new connection of one call will serve all. A handshake for each would add to an overload.
		if s.canClone() && !to.speaksHTTP1.Load() && !to.claimNewConnection(time.Now()) {
			route.release()
			return
		}
		route = s.overNewConnection(route, s.late)
	}

	if !s.canClone() && !route.pool.speaksHTTP2.Load() {
		s.abandonProbesWithoutConnection(to)
	}

	s.start(s.prepare(s.ctx, route, newProbe(to)))
}

func (s *search) needsNewConnection(usual route) bool {
	// If another call has replaced the connection of the late attempt, only HTTP/2 can share the new one.
	isReplaced := usual.pool != s.late.route.pool && usual.pool.speaksHTTP2.Load()
	if usual.endpoint == s.late.route.endpoint && !isReplaced {
		return true
	}

	// The usual connection of an endpoint gets one chance.
	return slices.ContainsFunc(s.started, func(probe *attempt) bool { return probe.route.pool == usual.pool })
}

// abandonProbesWithoutConnection keeps the connection of the next probe for the request. HTTP/1.1 would give it to
// whichever request has waited longest.
func (s *search) abandonProbesWithoutConnection(to *endpoint) {
	for _, probe := range s.started {
		if probe.route.endpoint == to && probe.hasAskedForConnection.Load() && probe.conn() == nil {
			probe.abandon()
		}
	}
}

// start runs a probe, and takes over its route.
func (s *search) start(probe *attempt) {
	s.started = append(s.started, probe)

	go func() {
		probe.run()

		select {
		case s.ended <- probe:
		case <-s.ctx.Done():
			probe.route.release()
		}
	}()
}

func probeInterval(sent int) time.Duration {
	if sent < quickProbes {
		return quickProbeInterval
	}
	return slowProbeInterval
}

func newProbe(to *endpoint) *http.Request {
	// New has checked the URL.
	request, _ := http.NewRequest(http.MethodGet, to.url+"/readyz", nil)
	return request
}
