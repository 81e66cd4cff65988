// Races a late attempt against a hedge (rule 3 of docs/clients/overview.md#failover).

package failover

import (
	"context"
	"time"
)

// A rejected hedge waits at least this long for the first attempt, which may still succeed.
const graceMin = 300 * time.Millisecond

// verdict is what the result of an attempt is worth. The higher one wins a race.
type verdict int

const (
	failure verdict = iota
	rejection
	finalRejection
	success
)

// race runs an attempt, hedges it if it is late, and returns the attempt that counts.
func (c *call) race(first *attempt) *attempt {
	// Most attempts are not late, and cost only this timer. Once it fires, its goroutine owns the call until it has a winner.
	decided := make(chan *attempt, 1)
	timer := time.AfterFunc(delayMin, func() { decided <- c.hedgeIfLate(first) })

	first.run()

	winner := first
	if !timer.Stop() {
		winner = <-decided
	}

	if winner.err == nil {
		c.hedging.record(c.kind(), winner.took)
	}
	return winner
}

func (c *call) hedgeIfLate(first *attempt) *attempt {
	delay := c.hedging.delay(c.kind())

	for patience := delay; c.awaitAdmission(first, delay); patience *= 2 {
		if winner := c.hedge(first, delay, patience); winner != nil {
			return winner
		}
	}
	return first
}

// hedge probes, sends a hedge, and returns the winner of the race. It returns nil if the hedge has missed the
// connection of its probe, and got no response within this patience.
func (c *call) hedge(first *attempt, delay, patience time.Duration) *attempt {
	probe := c.probeForHedge(first)
	if probe == nil {
		// The attempt has won its race against the probes.
		if first.isDone() && c.verdictOf(first) != failure {
			c.hedging.noteWin(first.route.endpoint)
		}
		return first
	}
	defer probe.route.release()

	hedge, err := c.newHedge(probe.route)
	if err != nil {
		return first
	}
	go hedge.run()

	overdue := time.NewTimer(patience)
	defer overdue.Stop()

	for {
		select {
		case <-first.done:
			return c.settleAfterFirst(first, hedge)
		case <-hedge.done:
			return c.settleAfterHedge(first, hedge, delay)
		case <-overdue.C:
		}

		// Without a clone, a concurrent call can take the probe's connection. The one that the hedge gets instead may
		// lead to the silent node again.
		hasStrayed := !c.canClone() && probe.route.endpoint == first.route.endpoint && hedge.conn() != probe.conn()
		if !hasStrayed || hedge.silence() < patience {
			continue
		}

		hedge.abandon()
		if hedge.err != nil {
			c.note(hedge)
			return nil
		}

		// Its response has come just in time, but the body of a stream has ended with the attempt.
		if hedge.isStream {
			hedge.response.Body.Close()
			return nil
		}
	}
}

// awaitAdmission waits until the attempt is late and the budget allows a hedge. It returns false if the attempt ends sooner.
func (c *call) awaitAdmission(first *attempt, delay time.Duration) bool {
	for !first.isDone() && time.Now().Before(c.deadline) {
		silence := first.silence()
		if silence < delay {
			sleep(delay-silence, first.done)
			continue
		}

		if c.hedging.admit(first.route.endpoint, silence, delay, time.Now()) {
			return true
		}
		sleep(delay/4, first.done)
	}
	return false
}

func (c *call) newHedge(route route) (*attempt, error) {
	if err := context.Cause(c.request.Context()); err != nil {
		return nil, err
	}
	if err := c.readToken(); err != nil {
		return nil, err
	}

	request, err := c.newRequest(route.endpoint, c.token)
	if err != nil {
		return nil, err
	}

	// The first attempt may have been applied, so the node must treat the hedge as a retry.
	c.setAge(request.Header, c.began)
	return c.newAttempt(route, request), nil
}

// settleAfterFirst decides a race in which the first attempt has ended before the hedge.
func (c *call) settleAfterFirst(first, hedge *attempt) *attempt {
	verdict := c.verdictOf(first)
	if verdict != failure {
		c.hedging.noteWin(first.route.endpoint)
	}

	// Otherwise the hedge may still succeed, and its node has just responded to a probe.
	if verdict == success || verdict == finalRejection {
		hedge.abandon()
	}
	<-hedge.done

	winner := c.choose(first, hedge)
	if verdict == failure && c.verdictOf(hedge) != failure {
		c.noteLoss(first, hedge)
	}
	return winner
}

// settleAfterHedge decides a race in which the hedge has ended before the first attempt.
func (c *call) settleAfterHedge(first, hedge *attempt, delay time.Duration) *attempt {
	switch c.verdictOf(hedge) {
	case success, finalRejection:
		c.noteLoss(first, hedge)
		first.abandon()
	case rejection:
		// Other calls must leave the node now, although this one still waits for it.
		c.noteLoss(first, hedge)
		sleep(max(graceMin, delay, 2*hedge.took), first.done)
		first.abandon()
	case failure:
		// A hedge must not fail a call that would have succeeded without it.
		<-first.done
		if c.verdictOf(first) != failure {
			c.hedging.noteWin(first.route.endpoint)
		}
	}

	return c.choose(hedge, first)
}

// choose returns the better of two attempts that have ended, and disposes of the other.
func (c *call) choose(earlier, later *attempt) *attempt {
	winner, loser := earlier, later
	if c.verdictOf(later) > c.verdictOf(earlier) {
		winner, loser = later, earlier
	}

	c.note(loser)
	if loser.isFailure() {
		c.notBefore[loser.route.endpoint.index] = time.Now().Add(loser.retryAfter())
	}
	if loser.response != nil {
		loser.response.Body.Close()
	}

	return winner
}

func (c *call) noteLoss(first, hedge *attempt) {
	c.prefer(hedge.route, first)

	// If both went to the same endpoint, it counts as the loser, because its other connections may be at fault too.
	c.hedging.noteWin(hedge.route.endpoint)
	c.hedging.noteLoss(first.route.endpoint, time.Now())
}

func (c *call) verdictOf(ended *attempt) verdict {
	switch {
	case ended.isFailure():
		return failure
	case !c.isWrite:
		// A missing key, siblings and a failed condition are ordinary results of a read.
		return success
	case ended.isFinalRejection():
		return finalRejection
	case ended.response.StatusCode >= 300:
		return rejection
	case c.lines != nil:
		return verdictOfBatch(c.lines, ended.body)
	default:
		return success
	}
}
