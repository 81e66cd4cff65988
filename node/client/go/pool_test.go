// Tests how calls get past a silent node over real connections.

package failover

import (
	"context"
	"io"
	"net/http"
	"net/http/httptrace"
	"testing"
	"time"
)

const bulkDelete = "DELETE /v1/kv/b?prefix=a"

func TestCallsSurviveAVanishedNodeBehindABalancer(t *testing.T) {
	for _, route := range []string{"GET /v1/kv/b/k", "GET /v1/kv/b", "PUT /v1/kv/b/k", bulkDelete} {
		t.Run(route, func(t *testing.T) {
			forEachBase(t, func(t *testing.T, protocol, base string) {
				s := newService(t, protocol, 2, status(200, "ok"))
				transport := connect(t, base, s)
				equal(t, sendInTime(transport, route, ""), "200 ok")

				s.hasVanished.Store(true)
				for call := 0; call < 3; call++ {
					equal(t, sendInTime(transport, route, ""), "200 ok")
				}
			})
		})
	}
}

func TestManyCallersSurviveAVanishedNode(t *testing.T) {
	forEachBase(t, func(t *testing.T, protocol, base string) {
		s := newService(t, protocol, 3, status(200, "ok"))
		transport := connect(t, base, s)
		equal(t, sendInTime(transport, "PUT /v1/kv/b/k", ""), "200 ok")

		s.hasVanished.Store(true)
		concurrently(16, func() { equal(t, sendInTime(transport, "PUT /v1/kv/b/k", ""), "200 ok") })
	})
}

func TestLaterCallsAvoidAnEndpointThatLost(t *testing.T) {
	for _, route := range []string{"PUT /v1/kv/b/k", bulkDelete} {
		sick := newService(t, "HTTP/2", 1, status(200, "sick"))
		healthy := newService(t, "HTTP/2", 1, status(200, "healthy"))
		transport := connect(t, "plain", sick, healthy)

		sick.hasVanished.Store(true)
		equal(t, sendInTime(transport, route, ""), "200 healthy")

		sick.hasVanished.Store(false)
		transport.DisableHedging = true
		equal(t, sendInTime(transport, route, ""), "200 healthy")
	}
}

func TestLaterCallsLeaveTheConnectionThatLost(t *testing.T) {
	forEachBase(t, func(t *testing.T, protocol, base string) {
		s := newService(t, protocol, 1000, status(200, "ok"))
		transport := connect(t, base, s)

		transport.DisableHedging = true
		equal(t, sendInTime(transport, "GET /v1/kv/b/k", ""), "200 ok")

		s.hasVanished.Store(true)
		transport.DisableHedging = false
		equal(t, sendInTime(transport, "GET /v1/kv/b/k", ""), "200 ok")

		transport.DisableHedging = true
		equal(t, sendInTime(transport, "GET /v1/kv/b/k", ""), "200 ok")
	})
}

func TestARetryAfterSilenceHasANewConnection(t *testing.T) {
	forEachBase(t, func(t *testing.T, protocol, base string) {
		s := newService(t, protocol, 1000, status(200, "ok"))
		transport := connect(t, base, s)
		equal(t, sendInTime(transport, "GET /v1/watch/b", ""), "200 ok")

		// The first transport's Base has the connection.
		impatient := connect(t, base, s)
		impatient.Base = transport.Base
		impatient.AttemptTimeout = 500 * time.Millisecond

		s.hasVanished.Store(true)
		equal(t, sendInTime(impatient, "GET /v1/watch/b", ""), "200 ok")
	})
}

func TestACallerThatGivesUpLeavesASilentConnection(t *testing.T) {
	t.Parallel()
	s := newService(t, "HTTP/2", 1000, status(200, "ok"))
	transport := connect(t, "plain", s)
	equal(t, sendInTime(transport, "GET /v1/watch/b", ""), "200 ok")

	s.hasVanished.Store(true)
	ctx, cancel := context.WithCancel(context.Background())
	giveUp := func() { time.AfterFunc(suspectAfter, cancel) }
	send(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{WroteHeaders: giveUp}), transport, "GET /v1/watch/b", "", nil)

	equal(t, sendInTime(transport, "GET /v1/watch/b", ""), "200 ok")
}

// stallFirstAttempts returns a handler that answers a PUT only if it is a hedge or a retry.
func stallFirstAttempts(others http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut && r.Header.Get("Idempotency-Age") == "" {
			<-r.Context().Done()
			return
		}
		others(w, r)
	}
}

func TestAWatchOutlivesALostRaceOnItsConnectionAndNothingLeaks(t *testing.T) {
	forEachBase(t, func(t *testing.T, protocol, base string) {
		changed := make(chan struct{})
		s := newService(t, protocol, 1, stallFirstAttempts(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/v1/watch/b" {
				w.(http.Flusher).Flush()
				<-changed
			}
			io.WriteString(w, "ok")
		}))
		transport := connect(t, base, s)

		watch, err := (&http.Client{Transport: transport}).Get("http://rondo/v1/watch/b")
		if err != nil {
			t.Fatal(err)
		}
		equal(t, sendInTime(transport, "PUT /v1/kv/b/k", ""), "200 ok")

		close(changed)
		events, err := io.ReadAll(watch.Body)
		watch.Body.Close()
		equal(t, err, nil)
		equal(t, string(events), "ok")

		eventually(t, "all connections to close", func() bool {
			transport.CloseIdleConnections()
			return s.open.Load() == 0
		})
	})
}

func TestAWonHedgeKeepsTheOtherConnectionsOfHTTP1(t *testing.T) {
	s := newService(t, "HTTP/1.1", 1, stallFirstAttempts(status(200, "ok")))
	transport := connect(t, "plain", s)
	transport.DisableHedging = true

	// A response holds its connection until it is read, so this opens three.
	var responses []*http.Response
	for len(responses) < 3 {
		response, err := (&http.Client{Transport: transport}).Get("http://rondo/v1/watch/b")
		if err != nil {
			t.Fatal(err)
		}
		responses = append(responses, response)
	}
	for _, response := range responses {
		io.Copy(io.Discard, response.Body)
		response.Body.Close()
	}

	transport.DisableHedging = false
	equal(t, sendInTime(transport, "PUT /v1/kv/b/k", ""), "200 ok")
	equal(t, transport.endpoints[0].pool.clone, nil)
}

func TestTheHedgeSharesANewConnectionWithItsProbe(t *testing.T) {
	for _, protocol := range []string{"HTTP/1.1", "HTTP/2"} {
		probed := make(chan string, 1000)
		s := newService(t, protocol, 1, stallFirstAttempts(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/readyz" {
				probed <- r.RemoteAddr
			}
			io.WriteString(w, r.RemoteAddr)
		}))
		transport := connect(t, "plain", s)
		old := sendInTime(transport, "GET /v1/watch/b", "")

		hedge := sendInTime(transport, "PUT /v1/kv/b/k", "")
		equal(t, hedge == old, false)

		wasProbed := false
		for len(probed) > 0 {
			wasProbed = "200 "+<-probed == hedge || wasProbed
		}
		equal(t, wasProbed, true)
	}
}

// The clone of a zero http.Transport would offer HTTP/2 in ALPN, and then speak HTTP/1.1.
func TestACloneSpeaksHTTP2IfBaseDoesByDefault(t *testing.T) {
	s := newService(t, "HTTP/2", 1, func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.Proto) })
	transport := connect(t, "plain", s)
	roots := transport.Base.(*http.Transport).TLSClientConfig.RootCAs

	transport.Base = &http.Transport{}
	fresh := transport.clonePool()
	fresh.clone.TLSClientConfig.RootCAs = roots
	transport.endpoints[0].pool = fresh

	equal(t, sendInTime(transport, "GET /v1/watch/b", ""), "200 HTTP/2.0")
}

func TestLateCallsOpenOneHTTP2ConnectionAtATime(t *testing.T) {
	e := newEndpoint(0, "")
	now := time.Now()

	equal(t, e.claimNewConnection(now), true)
	equal(t, e.claimNewConnection(now.Add(quickProbeInterval/2)), false)
	equal(t, e.claimNewConnection(now.Add(quickProbeInterval)), true)
}
