// Tests which requests are probed and hedged, and which response counts. A fake Base stands in for the network.

package failover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// node is a Base, or the part of one that serves one endpoint.
type node func(*http.Request) (*http.Response, error)

func (n node) RoundTrip(request *http.Request) (*http.Response, error) {
	return n(request)
}

func answer(code int, body string) node {
	return func(*http.Request) (*http.Response, error) {
		return &http.Response{StatusCode: code, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(body))}, nil
	}
}

func frozen(request *http.Request) (*http.Response, error) {
	<-request.Context().Done()
	return nil, request.Context().Err()
}

func neverConnects(request *http.Request) (*http.Response, error) {
	httptrace.ContextClientTrace(request.Context()).GetConn("")
	return frozen(request)
}

// ready answers probes itself.
func ready(others node) node {
	return func(request *http.Request) (*http.Response, error) {
		if request.URL.Path == "/readyz" {
			return answer(200, "")(request)
		}
		return others(request)
	}
}

// pair returns a transport that begins at the first of two nodes. Only the second one answers probes by itself.
func pair(first, second node) *Transport {
	transport, _ := New("http://first", "http://second")
	transport.AttemptTimeout = 3 * patience
	transport.Base = node(func(request *http.Request) (*http.Response, error) {
		if request.URL.Host == "first" {
			return first(request)
		}
		return ready(second)(request)
	})
	return transport
}

// inOrder makes two nodes respond to a race in the order of the arguments, once both have their request.
func inOrder(earlier, later node) (node, node) {
	arrived := make(chan struct{})
	answered := make(chan struct{})

	wrappedEarlier := func(request *http.Request) (*http.Response, error) {
		if request.URL.Path == "/readyz" {
			return frozen(request)
		}

		<-arrived
		defer close(answered)
		return earlier(request)
	}

	wrappedLater := func(request *http.Request) (*http.Response, error) {
		if request.URL.Path == "/readyz" {
			return frozen(request)
		}

		close(arrived)
		<-answered

		select {
		case <-time.After(20 * time.Millisecond):
			return later(request)
		case <-request.Context().Done():
			return frozen(request)
		}
	}

	return wrappedEarlier, wrappedLater
}

func TestARejectedHedgeIsDefiniteOnlyIfTheFirstAttemptWasNotSent(t *testing.T) {
	t.Parallel()
	equal(t, sendInTime(pair(neverConnects, answer(412, "no")), "PUT /v1/kv/b/k", ""), "412 no")
	equal(t, sendInTime(pair(frozen, answer(412, "no")), "GET /v1/kv/b/k", ""), "412 no")

	began := time.Now()
	equal(t, sendInTime(pair(frozen, answer(412, "no")), "PUT /v1/kv/b/k", ""), "maybe applied")
	equal(t, time.Since(began) >= delayUnmeasured+graceMin, true)
}

func TestAFinalRejectionIsDefiniteBesideASilentAttempt(t *testing.T) {
	t.Parallel()
	final := func(request *http.Request) (*http.Response, error) {
		response, err := answer(412, "no")(request)
		response.Header.Set("Idempotency-Final", "true")
		return response, err
	}
	equal(t, sendInTime(pair(frozen, final), "PUT /v1/kv/b/k", ""), "412 no")
}

func TestARejectedFirstAttemptWaitsForTheHedge(t *testing.T) {
	t.Parallel()
	equal(t, sendInTime(pair(inOrder(answer(412, "no"), answer(200, "yes"))), "PUT /v1/kv/b/k", ""), "200 yes")
	equal(t, sendInTime(pair(inOrder(answer(412, "no"), answer(412, "no"))), "PUT /v1/kv/b/k", ""), "412 no")
	equal(t, sendInTime(pair(inOrder(answer(412, "no"), answer(504, ""))), "PUT /v1/kv/b/k", ""), "maybe applied")

	batch := pair(inOrder(answer(200, `{"status":412}`), answer(200, `{"status":204}`)))
	equal(t, sendInTime(batch, "POST /v1/batch", `{"op":"put","bucket":"b","key":"k"}`), `200 {"status":204}`)
}

func TestAFailedHedgeDoesNotFailTheCall(t *testing.T) {
	hedge, first := inOrder(answer(503, `{"type":"urn:rondo:problem:outcome-forgotten"}`), answer(200, "yes"))
	equal(t, sendInTime(pair(first, hedge), "PUT /v1/kv/b/k", ""), "200 yes")
}

func TestAHedgeIsARetryOfTheSameWrite(t *testing.T) {
	headers := make(chan http.Header, 2)
	keeping := func(next node) node {
		return func(request *http.Request) (*http.Response, error) {
			headers <- request.Header
			return next(request)
		}
	}

	transport := pair(inOrder(keeping(answer(412, "")), keeping(answer(204, ""))))
	transport.Token = func() (string, error) { return "secret", nil }
	equal(t, sendInTime(transport, "PUT /v1/kv/b/k", ""), "204 ")

	first := <-headers
	hedge := <-headers
	equal(t, hedge["idempotency-key"][0], first["idempotency-key"][0])
	equal(t, hedge.Get("Authorization"), "Bearer secret")
	equal(t, first.Get("Idempotency-Age") == "" && hedge.Get("Idempotency-Age") != "", true)
}

func TestAHedgeThatMissesTheConnectionOfItsProbeIsReplaced(t *testing.T) {
	t.Parallel()
	healthy := &net.TCPConn{}
	var attempts atomic.Int32

	transport, _ := New("http://balancer")
	transport.AttemptTimeout = 3 * patience
	transport.Base = node(func(request *http.Request) (*http.Response, error) {
		if request.URL.Path != "/readyz" && attempts.Add(1) <= 2 {
			return neverConnects(request)
		}

		httptrace.ContextClientTrace(request.Context()).GotConn(httptrace.GotConnInfo{Conn: healthy})
		return answer(412, "no")(request)
	})

	equal(t, sendInTime(transport, "PUT /v1/kv/b/k", ""), "412 no")
}

func TestWhatIsHedged(t *testing.T) {
	lines := func(count int) (body string) {
		for index := 0; index < count; index++ {
			body += fmt.Sprintf(`{"op":"put","bucket":"b","key":"%d"}`+"\n", index)
		}
		return body
	}

	for _, c := range []struct {
		route, body string
		wanted      treatment
	}{
		{"GET /v1/kv/b?prefix=a", "", hedged},
		{"POST /v1/kv/b/k?add=1", "", hedged},
		{"POST /v1/transaction", lines(1) + lines(1), hedged},
		{"POST /v1/batch", lines(100), hedged},
		{"POST /v1/batch", `[{"key":"a"}, {"key":"b"}]`, hedged},
		{"POST /v1/batch", lines(101), probedFirst},
		{"POST /v1/batch", lines(1) + lines(1), probedFirst},
		{"POST /v1/batch", "not JSON", probedFirst},
		{"PUT /v1/kv/b/k", strings.Repeat("x", 64<<10), hedged},
		{"PUT /v1/kv/b/k", strings.Repeat("x", 64<<10+1), waitsForTimeout},
		{"GET /v1/watch/b", "", waitsForTimeout},
		{"POST /v1/tokens", "", probedFirst},
		{bulkDelete, "", probedFirst},
	} {
		method, path, _ := strings.Cut(c.route, " ")
		request, _ := http.NewRequest(method, path, strings.NewReader(c.body))

		operation, _ := newOperation(request)
		equal(t, fmt.Sprint(c.route, len(c.body), operation.treatment), fmt.Sprint(c.route, len(c.body), c.wanted))
	}
}

func TestAWriteThatIsProbedFirstIsSentOnce(t *testing.T) {
	var writes atomic.Int32
	counting := func(next node) node {
		return func(request *http.Request) (*http.Response, error) {
			if request.Method != http.MethodGet {
				writes.Add(1)
			}
			return next(request)
		}
	}

	equal(t, sendInTime(pair(counting(frozen), counting(answer(200, "ok"))), bulkDelete, ""), "200 ok")
	equal(t, writes.Load(), 1)
}

func TestAWriteIsSentEvenIfNoProbeSucceeds(t *testing.T) {
	t.Parallel()
	for _, probes := range []node{answer(503, ""), frozen} {
		probes := probes
		transport, _ := New("http://first")
		transport.AttemptTimeout = 200 * time.Millisecond
		transport.Base = node(func(request *http.Request) (*http.Response, error) {
			if request.URL.Path == "/readyz" {
				return probes(request)
			}
			return answer(200, "ok")(request)
		})

		equal(t, sendInTime(transport, "POST /v1/admin/recover", ""), "200 ok")
	}

	refusing, _ := New("http://first")
	refusing.Timeout = 200 * time.Millisecond
	refusing.Base = node(func(*http.Request) (*http.Response, error) {
		return nil, &net.OpError{Op: "dial", Err: errors.New("refused")}
	})
	equal(t, sendInTime(refusing, bulkDelete, ""), "not applied")
}

func TestAWriteThatEndsDuringItsProbesWasNotApplied(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	transport := pair(func(request *http.Request) (*http.Response, error) {
		cancel()
		return frozen(request)
	}, frozen)

	equal(t, send(ctx, transport, bulkDelete, "", nil), "not applied")
}

func TestACallThatIsNotRetriedLeavesItsEndpoint(t *testing.T) {
	transport := pair(answer(504, ""), answer(200, "ok"))
	transport.DisableHedging = true

	equal(t, sendInTime(transport, bulkDelete, ""), "maybe applied")
	equal(t, sendInTime(transport, bulkDelete, ""), "200 ok")
}

func TestWithoutHedgingALateAttemptIsAlone(t *testing.T) {
	t.Parallel()
	transport := pair(func(request *http.Request) (*http.Response, error) {
		time.Sleep(3 * delayUnmeasured)
		return answer(200, "first")(request)
	}, answer(200, "second"))
	transport.DisableHedging = true

	equal(t, sendInTime(transport, "GET /v1/kv/b/k", ""), "200 first")
}
