package failover

import (
	"testing"
	"time"
)

func TestTheDelayFollowsTheLatencyOfItsKind(t *testing.T) {
	var h hedging
	for _, c := range []struct {
		responses          int
		latencyMs, delayMs time.Duration
	}{{64, 1, 50}, {1, 5000, 50}, {8, 200, 400}, {64, 40, 80}} {
		for count := 0; count < c.responses; count++ {
			h.record(kind{}, c.latencyMs*time.Millisecond)
		}
		equal(t, h.delay(kind{}), c.delayMs*time.Millisecond)
	}

	equal(t, h.delay(kind{bucket: "other"}), 100*time.Millisecond)
}

// admitted returns how many of 64 late attempts get a hedge.
func admitted(h *hedging, at *endpoint, silence, delay time.Duration, now time.Time) (count int) {
	for attempt := 0; attempt < 64; attempt++ {
		if h.admit(at, silence, delay, now) {
			count++
		}
	}
	return count
}

func TestEvery64ResponsesPayForAHedge(t *testing.T) {
	var h hedging
	at := &endpoint{}

	for _, c := range []struct{ responses, hedges int }{{0, 4}, {63, 0}, {1, 1}, {1000, 4}} {
		for count := 0; count < c.responses; count++ {
			h.record(kind{}, 0)
		}
		equal(t, admitted(&h, at, delayMin, delayMin, time.Now()), c.hedges)
	}
}

func TestHedgesAreFreeAfterALoss(t *testing.T) {
	h := hedging{spent: budgetMax}
	at := &endpoint{}
	now := time.Now()

	h.noteLoss(at, now)
	equal(t, admitted(&h, at, delayMin, delayMin, now), 64)
	equal(t, admitted(&h, &endpoint{}, delayMin, delayMin, now), 0)
	equal(t, admitted(&h, at, delayMin, delayMin, now.Add(10*time.Second)), 0)

	h.noteWin(at)
	equal(t, admitted(&h, at, delayMin, delayMin, now), 0)
}

func TestAStuckEndpointGetsOneHedgeEvery250Ms(t *testing.T) {
	const ms = time.Millisecond
	h := hedging{spent: budgetMax}
	at := &endpoint{}
	now := time.Now()

	equal(t, admitted(&h, at, 249*ms, 50*ms, now), 0)
	equal(t, admitted(&h, at, 399*ms, 200*ms, now), 0)
	equal(t, admitted(&h, at, 250*ms, 50*ms, now), 1)
	equal(t, admitted(&h, &endpoint{}, 250*ms, 50*ms, now), 1)
	equal(t, admitted(&h, at, time.Second, 50*ms, now.Add(249*ms)), 0)
	equal(t, admitted(&h, at, time.Second, 50*ms, now.Add(250*ms)), 1)
}
