// The attempts of one request, and which failures are retried (rule 1 of docs/clients/overview.md#failover).

package failover

import (
	"context"
	"errors"
	"math/rand"
	"net/http"
	"strings"
	"time"
)

const (
	pauseMin = 20 * time.Millisecond
	pauseMax = 2 * time.Second

	// If the caller gives up after this much silence, the connection is suspect.
	suspectAfter = time.Second
)

// call is a request during its attempts.
type call struct {
	*Transport
	operation
	deadline time.Time
	// For each endpoint, the end of its backoff.
	notBefore []time.Time
	// The time of the first attempt that may have been carried out.
	began        time.Time
	maybeApplied bool
	token        string
}

func (t *Transport) newCall(request *http.Request) (*call, error) {
	began := time.Now()

	operation, err := newOperation(request)
	if err != nil {
		return nil, err
	}

	return &call{
		Transport: t,
		operation: operation,
		deadline:  time.Now().Add(t.Timeout),
		notBefore: make([]time.Time, len(t.endpoints)),
		began:     began,
	}, nil
}

// retry makes attempts until one is final or the time is up, and returns the last result.
func (c *call) retry() result {
	ctx := c.request.Context()
	next := c.current.Load()

	for failures := 0; ; failures++ {
		last, err := c.send(next)
		if err != nil {
			return result{err: err}
		}
		c.note(last)

		isRetried := c.mayRetry(last)
		if !isRetried && !last.isFailure() {
			return last.result
		}

		// Later calls leave the endpoint even if this one ends here.
		failed := last.route.endpoint
		c.notBefore[failed.index] = time.Now().Add(last.retryAfter() + backoff(failures/len(c.endpoints)))
		next = c.soonestAfter(failed)
		c.move(failed, next)

		readyAt := c.notBefore[next.index]
		if !isRetried || readyAt.After(c.deadline) || time.Now().After(c.deadline) {
			return last.result
		}

		sleep(time.Until(readyAt), ctx.Done())
	}
}

// send makes one attempt, with its probes and its hedge, and returns the attempt that counts. After an error, it has
// not sent the request.
func (c *call) send(to *endpoint) (*attempt, error) {
	route := c.chooseRoute(to)
	defer route.release()

	if err := errors.Join(context.Cause(c.request.Context()), c.readToken()); err != nil {
		return nil, err
	}

	request, err := c.newRequest(route.endpoint, c.token)
	if err != nil {
		return nil, err
	}
	if c.maybeApplied || c.hasOwnAge() {
		c.setAge(request.Header, c.began)
	} else {
		c.began = time.Now()
	}

	first := c.newAttempt(route, request)
	if c.treatment == hedged && !c.DisableHedging {
		return c.race(first), nil
	}

	first.run()
	return first, nil
}

func (c *call) chooseRoute(to *endpoint) route {
	if c.treatment == probedFirst && !c.DisableHedging {
		return c.probeFirst(to)
	}
	return to.acquire()
}

func (c *call) newAttempt(route route, request *http.Request) *attempt {
	a := c.prepare(c.request.Context(), route, request)
	a.token = c.token
	a.isStream = !c.isKeyed
	return a
}

// note draws the conclusions from an attempt that has ended, whether or not it counts.
func (c *call) note(ended *attempt) {
	if c.isWrite && ended.isUnknown() {
		c.maybeApplied = true
	}
	if ended.isFinalRejection() {
		c.maybeApplied = false
	}

	if ended.hasTimedOut {
		ended.leaveAfterTimeout()
		return
	}

	// A caller whose own timeout is below AttemptTimeout would otherwise stay on a dead connection for ever.
	hasGivenUp := ended.err != nil && c.request.Context().Err() != nil
	if hasGivenUp && ended.silence() >= suspectAfter && ended.isHTTP2() {
		ended.leaveConnection()
	}
}

func (c *call) mayRetry(last *attempt) bool {
	if c.maybeApplied && !c.isKeyed {
		return false
	}
	if last.err != nil {
		return true
	}

	// The token may have been replaced and revoked while the request was on its way.
	if last.response.StatusCode == http.StatusUnauthorized {
		return c.readToken() == nil && c.token != last.token
	}

	return isTransient(last.response.StatusCode) && last.problem.Type != "urn:rondo:problem:outcome-forgotten"
}

func (c *call) readToken() error {
	if c.Token == nil {
		return nil
	}

	token, err := c.Token()
	c.token = strings.TrimSpace(token)
	return err
}

// soonestAfter returns the endpoint whose backoff ends first. Of those without one, it is the next in the list.
func (c *call) soonestAfter(failed *endpoint) *endpoint {
	soonest := c.after(failed, 1)
	for places := 2; places <= len(c.endpoints); places++ {
		other := c.after(failed, places)
		if c.notBefore[other.index].Before(c.notBefore[soonest.index]) {
			soonest = other
		}
	}
	return soonest
}

func backoff(round int) time.Duration {
	limit := min(pauseMax, pauseMin<<min(round, 16))
	return limit/2 + time.Duration(rand.Int63n(int64(limit/2)))
}

// sleep waits for a time, or until stop is closed.
func sleep(duration time.Duration, stop <-chan struct{}) {
	timer := time.NewTimer(duration)
	defer timer.Stop()

	select {
	case <-timer.C:
	case <-stop:
	}
}
