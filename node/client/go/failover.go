// Package failover is an http.RoundTripper for Rondo. It retries a request at the next node, and all attempts of a
// write count as one (docs/reference/go.md).
package failover

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	mathrand "math/rand"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

const (
	pauseMin = 20 * time.Millisecond
	pauseMax = 2 * time.Second
)

// ErrNotApplied is part of the error for a write that has not taken effect, and never will. After any other error, the
// write may have been applied. It is this way round because http.Client replaces the error if its Timeout passes.
var ErrNotApplied = errors.New("the write was not applied")

// These routes recognise a retry by its Idempotency-Key, and their responses are not endless.
var keyedRoute = regexp.MustCompile(`^/v1/(kv/[^/]+/.+|batch|transaction)$`)

// Transport sends each request to one of its endpoints, whatever the scheme and host of the request's URL are.
// Set its fields before the first request. It is safe for concurrent use.
type Transport struct {
	// Base makes each attempt.
	Base http.RoundTripper
	// Token returns the current access token. If it is set, it is called for each attempt.
	Token func() (string, error)
	// Timeout is the time after which no further attempt begins. The request's context can end it sooner.
	Timeout time.Duration
	// AttemptTimeout is the silence after which an attempt fails. It does not apply to the body of a stream.
	AttemptTimeout time.Duration

	endpoints []string
	// Requests begin at this endpoint until it fails.
	current atomic.Int32
}

// New returns a Transport for the URLs of nodes or proxies.
func New(endpoints ...string) (*Transport, error) {
	// An attempt gets a second more than a node's own timeout.
	t := &Transport{Base: http.DefaultTransport, Timeout: 30 * time.Second, AttemptTimeout: 6 * time.Second}
	for _, endpoint := range endpoints {
		u, err := url.Parse(endpoint)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.User != nil || u.RawQuery != "" {
			return nil, errors.New("expected an endpoint like http://127.0.0.1:7700, without credentials or a query")
		}
		t.endpoints = append(t.endpoints, strings.TrimRight(endpoint, "/"))
	}
	if len(t.endpoints) == 0 {
		return nil, errors.New("at least one endpoint is required")
	}
	return t, nil
}

// call is a request during its attempts.
type call struct {
	*Transport
	request *http.Request
	body    []byte
	isWrite bool
	isKeyed bool
	key     string
	// The time of the first attempt that may have been carried out.
	began        time.Time
	maybeApplied bool
	token        string
}

// RoundTrip implements http.RoundTripper. It holds the body of the request in memory.
func (t *Transport) RoundTrip(request *http.Request) (*http.Response, error) {
	c, err := t.newCall(request)
	if err != nil {
		return nil, err
	}
	result := c.retry()
	switch {
	case result.err == nil && (result.response.StatusCode < 300 || !c.maybeApplied):
		return result.response, nil
	case result.err == nil:
		// The refusal of a retry says nothing about an earlier attempt, so it must not look like a plain refusal.
		return nil, fmt.Errorf("the write may have been applied: %s: %s", result.response.Status, result.problem.Detail)
	case c.maybeApplied:
		return nil, fmt.Errorf("the write may have been applied: %w", result.err)
	case c.isWrite:
		return nil, fmt.Errorf("%w: %w", ErrNotApplied, result.err)
	default:
		return nil, result.err
	}
}

func (t *Transport) newCall(request *http.Request) (c *call, err error) {
	c = &call{Transport: t, request: request, key: request.Header.Get("Idempotency-Key"), began: time.Now()}
	c.isWrite = request.Method != "" && request.Method != http.MethodGet && request.Method != http.MethodHead
	c.isKeyed = keyedRoute.MatchString(request.URL.EscapedPath())
	if request.Body != nil {
		defer request.Body.Close()
		if c.body, err = io.ReadAll(request.Body); err != nil {
			return nil, err
		}
	}
	if c.isWrite && c.isKeyed && c.key == "" {
		random := make([]byte, 16)
		_, err = rand.Read(random)
		c.key = hex.EncodeToString(random)
	}
	return c, err
}

// retry makes attempts until one is final or the time is up, and returns the last result.
func (c *call) retry() result {
	ctx, deadline := c.request.Context(), time.Now().Add(c.Timeout)
	notBefore := make([]time.Time, len(c.endpoints))
	node := int(c.current.Load())
	for failures := 0; ; failures++ {
		if err := errors.Join(context.Cause(ctx), c.readToken()); err != nil {
			return result{err: err}
		}
		last := c.attempt(c.endpoints[node])
		c.maybeApplied = c.maybeApplied || c.isWrite && last.isUnknown()
		if !c.mayRetry(last) {
			return last
		}
		notBefore[node] = time.Now().Add(last.retryAfter() + backoff(failures/len(c.endpoints)))
		node = earliest(notBefore)
		c.current.Store(int32(node))
		if notBefore[node].After(deadline) || time.Now().After(deadline) {
			return last
		}
		select {
		case <-time.After(time.Until(notBefore[node])):
		case <-ctx.Done():
		}
	}
}

func (c *call) mayRetry(last result) bool {
	if c.maybeApplied && !c.isKeyed {
		return false
	}
	if last.err != nil {
		return true
	}
	switch last.response.StatusCode {
	case 401:
		// The token may have been replaced and revoked while the request was on its way.
		sent := c.token
		return c.readToken() == nil && c.token != sent
	case 408, 429, 500, 502, 503, 504, 507:
		return last.problem.Type != "urn:rondo:problem:outcome-forgotten"
	default:
		return false
	}
}

func (c *call) readToken() error {
	if c.Token == nil {
		return nil
	}
	token, err := c.Token()
	c.token = strings.TrimSpace(token)
	return err
}

// newRequest returns the request of the next attempt.
func (c *call) newRequest(ctx context.Context, endpoint string) (*http.Request, error) {
	request, err := http.NewRequestWithContext(ctx, c.request.Method, endpoint+c.request.URL.RequestURI(), bytes.NewReader(c.body))
	if err != nil {
		return nil, err
	}
	for name, values := range c.request.Header {
		request.Header[name] = values
	}
	// A proxy may normalise `a//b` to `a/b`, which is another key. With this header, the node then refuses the request.
	request.Header.Set("X-Rondo-Path", c.request.URL.EscapedPath())
	if c.token != "" {
		request.Header.Set("Authorization", "Bearer "+c.token)
	}
	if c.key != "" {
		// With the canonical name, net/http would retry by itself, and without the age that makes a late retry safe.
		request.Header.Del("Idempotency-Key")
		request.Header["idempotency-key"] = []string{c.key}
		c.setAge(request.Header)
	}
	return request, nil
}

// setAge adds the time since the first attempt to the caller's own age, if that has one.
func (c *call) setAge(header http.Header) {
	own, err := strconv.ParseInt(header.Get("Idempotency-Age"), 10, 64)
	if err != nil && !c.maybeApplied {
		c.began = time.Now()
		return
	}
	// The monotonic clock stops while a machine sleeps, and the wall clock can be set back.
	age := max(time.Since(c.began), time.Since(c.began.Round(0)))
	header.Set("Idempotency-Age", strconv.FormatInt(own+age.Milliseconds()+1, 10))
}

func backoff(round int) time.Duration {
	limit := min(pauseMax, pauseMin<<min(round, 16))
	return limit/2 + time.Duration(mathrand.Int63n(int64(limit/2)))
}

func earliest(times []time.Time) (found int) {
	for index, at := range times {
		if at.Before(times[found]) {
			found = index
		}
	}
	return found
}
