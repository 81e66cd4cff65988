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
	"strconv"
	"sync/atomic"
	"time"
)

// result is what one attempt ends with: a response or an error.
type result struct {
	response *http.Response
	problem  struct{ Type, Detail, Outcome string }
	err      error
	isUnsent bool
}

// isUnknown tells whether the attempt has failed, but may have been carried out.
func (r result) isUnknown() bool {
	switch {
	case r.err != nil:
		return !r.isUnsent
	case r.problem.Outcome != "":
		return r.problem.Outcome == "unknown"
	default:
		return r.response.StatusCode >= 500
	}
}

func (r result) retryAfter() time.Duration {
	if r.err != nil {
		return 0
	}
	seconds, _ := strconv.ParseUint(r.response.Header.Get("Retry-After"), 10, 31)
	return time.Duration(seconds) * time.Second
}

func (c *call) attempt(endpoint string) (r result) {
	ctx, cancel := context.WithCancelCause(c.request.Context())
	silence := time.AfterFunc(c.AttemptTimeout, func() { cancel(fmt.Errorf("no response for %v", c.AttemptTimeout)) })
	defer silence.Stop()
	var hasConnected atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { hasConnected.Store(true) }}
	failed := func(err error) result {
		cancel(err)
		isUnsent := !hasConnected.Load() && isConnectError(err)
		return result{err: fmt.Errorf("%s: %w", endpoint, context.Cause(ctx)), isUnsent: isUnsent}
	}

	request, err := c.newRequest(httptrace.WithClientTrace(ctx, trace), endpoint)
	if err != nil {
		return failed(err)
	}
	if r.response, err = c.Base.RoundTrip(request); err != nil {
		return failed(err)
	}
	if r.response.StatusCode < 300 && !c.isKeyed {
		r.response.Body = stream{r.response.Body, cancel}
		return r
	}
	// The body is read here, so that a connection that breaks in the middle of it is retried too.
	defer cancel(nil)
	defer r.response.Body.Close()
	body, err := io.ReadAll(progress{r.response.Body, func() { silence.Reset(c.AttemptTimeout) }})
	if err != nil {
		return failed(err)
	}
	r.response.Body = io.NopCloser(bytes.NewReader(body))
	if r.response.StatusCode >= 300 {
		// The error page of a proxy has no problem.
		_ = json.Unmarshal(body, &r.problem)
	}
	return r
}

func isConnectError(err error) bool {
	var network *net.OpError
	var certificate *tls.CertificateVerificationError
	return errors.As(err, &network) && network.Op == "dial" || errors.As(err, &certificate)
}

// stream is a body that ends its attempt when it is closed.
type stream struct {
	io.ReadCloser
	cancel context.CancelCauseFunc
}

func (s stream) Close() error {
	defer s.cancel(nil)
	return s.ReadCloser.Close()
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
