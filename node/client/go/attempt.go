// One exchange with one endpoint.

package failover

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync"
	"sync/atomic"
	"time"
)

var errAbandoned = errors.New("another attempt responded first")

// silenceError ends an attempt after AttemptTimeout.
type silenceError time.Duration

func (e silenceError) Error() string {
	return fmt.Sprintf("no response for %v", time.Duration(e))
}

// attempt is a request or a probe on one route. Other goroutines can watch and abandon it while it runs.
type attempt struct {
	transport *Transport
	route     route
	request   *http.Request
	cancel    context.CancelCauseFunc
	began     time.Time
	token     string
	// Whether a successful response is passed on as it arrives.
	isStream bool

	hasAskedForConnection atomic.Bool
	connection            atomic.Pointer[httptrace.GotConnInfo]
	// The time from the start until data last arrived, in nanoseconds.
	heardAfter atomic.Int64

	// The fields below are valid once this is closed.
	done chan struct{}
	took time.Duration
	result
}

// prepare returns an attempt, which the caller must run. The caller holds the route until then.
func (t *Transport) prepare(ctx context.Context, route route, request *http.Request) *attempt {
	a := &attempt{transport: t, route: route, began: time.Now(), done: make(chan struct{})}

	ctx, a.cancel = context.WithCancelCause(ctx)
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { a.hasAskedForConnection.Store(true) },
		GotConn: func(info httptrace.GotConnInfo) { a.connection.Store(&info) },
	})

	a.request = request.WithContext(ctx)
	return a
}

func (a *attempt) run() {
	defer close(a.done)

	if err := a.exchange(); err != nil {
		a.fail(err)
	}
	a.took = time.Since(a.began)
}

func (a *attempt) exchange() error {
	limit := a.transport.AttemptTimeout
	timeout := time.AfterFunc(limit, func() { a.cancel(silenceError(limit)) })
	defer timeout.Stop()

	response, err := a.transport.roundTripperOf(a.route.pool).RoundTrip(a.request)
	if err != nil {
		return err
	}

	a.route.endpoint.speaksHTTP1.Store(response.ProtoMajor == 1)
	if response.ProtoMajor == 2 {
		a.route.pool.speaksHTTP2.Store(true)
	}

	a.response = response
	if response.StatusCode < 300 && a.isStream {
		a.route.pool.retain()
		response.Body = &stream{ReadCloser: response.Body, attempt: a}
		return nil
	}

	// The body is read here, so that a connection that breaks in the middle of it is retried too.
	a.body, err = io.ReadAll(progress{response.Body, func() {
		a.heardAfter.Store(int64(time.Since(a.began)))
		timeout.Reset(limit)
	}})
	response.Body.Close()
	if err != nil {
		return err
	}
	a.cancel(nil)
	response.Body = io.NopCloser(bytes.NewReader(a.body))

	// The error page of a proxy has no problem.
	if response.StatusCode >= 300 {
		_ = json.Unmarshal(a.body, &a.problem)
	}
	return nil
}

func (a *attempt) fail(err error) {
	a.cancel(err)
	cause := context.Cause(a.request.Context())

	a.result = result{err: fmt.Errorf("%s: %w", a.route.endpoint.url, cause)}
	_, a.hasTimedOut = cause.(silenceError)

	// A Base that ignores httptrace never reports a connection, so the lack of one is not enough.
	if a.connection.Load() == nil {
		a.isUnsent = a.hasAskedForConnection.Load() || isConnectError(err)
	}
}

// abandon ends the attempt and waits for its result, because only that tells whether the request was sent.
func (a *attempt) abandon() {
	a.cancel(errAbandoned)
	<-a.done
}

func (a *attempt) isDone() bool {
	select {
	case <-a.done:
		return true
	default:
		return false
	}
}

// silence returns the time for which nothing has arrived.
func (a *attempt) silence() time.Duration {
	return time.Since(a.began) - time.Duration(a.heardAfter.Load())
}

// conn returns the connection of the attempt, or nil if it has none.
func (a *attempt) conn() net.Conn {
	if info := a.connection.Load(); info != nil {
		return info.Conn
	}
	return nil
}

// isHTTP2 tells whether the attempt has a connection that outlives it. HTTP/1.1 closes that of a cancelled request.
func (a *attempt) isHTTP2() bool {
	switch conn := a.conn().(type) {
	case nil:
		return false
	case *tls.Conn:
		return conn.ConnectionState().NegotiatedProtocol == "h2"
	default:
		return a.route.pool.speaksHTTP2.Load()
	}
}

func isConnectError(err error) bool {
	var network *net.OpError
	var certificate *tls.CertificateVerificationError
	return errors.As(err, &network) && network.Op == "dial" || errors.As(err, &certificate)
}

// stream is a body that ends its attempt when it is closed.
type stream struct {
	io.ReadCloser
	attempt *attempt
	release sync.Once
}

func (s *stream) Close() error {
	err := s.ReadCloser.Close()
	s.attempt.cancel(nil)
	s.release.Do(s.attempt.route.release)
	return err
}

// progress is a reader that reports each read.
type progress struct {
	io.Reader
	report func()
}

func (p progress) Read(buffer []byte) (int, error) {
	p.report()
	return p.Reader.Read(buffer)
}
