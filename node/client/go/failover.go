// Package failover is an http.RoundTripper for Rondo. It retries a failed request at the next node and hedges a late
// one, and all attempts of a write count as one (docs/clients/go.md and docs/clients/overview.md#failover).
package failover

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"
)

// ErrNotApplied is part of the error for a write that has not taken effect, and never will. After any other error, the
// write may have been applied. It is this way round because http.Client replaces the error if its Timeout passes.
var ErrNotApplied = errors.New("the write was not applied")

// Transport sends each request to one of its endpoints, whatever the scheme and host of the request's URL are.
// Set its fields before the first request. It is safe for concurrent use.
type Transport struct {
	// Base makes each attempt and each probe. If it is an *http.Transport, clones of it provide new connections.
	Base http.RoundTripper
	// Token returns the current access token. If it is set, it is called for each attempt.
	Token func() (string, error)
	// Timeout is the time after which no further attempt begins. The request's context can end it sooner.
	Timeout time.Duration
	// AttemptTimeout is the silence after which an attempt fails. It does not apply to the body of a stream.
	AttemptTimeout time.Duration
	// DisableHedging turns off hedges and probes. A call then waits for AttemptTimeout before it leaves a silent node.
	DisableHedging bool

	endpoints []*endpoint
	// Requests begin at this endpoint until it fails or loses to a hedge.
	current     atomic.Pointer[endpoint]
	hedging     hedging
	retirements retirements
}

// New returns a Transport for the URLs of nodes or proxies.
func New(endpoints ...string) (*Transport, error) {
	if len(endpoints) == 0 {
		return nil, errors.New("at least one endpoint is required")
	}

	// An attempt gets a second more than a node's own timeout.
	t := &Transport{Base: http.DefaultTransport, Timeout: 30 * time.Second, AttemptTimeout: 6 * time.Second}

	for index, address := range endpoints {
		u, err := url.Parse(address)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.User != nil || u.RawQuery != "" {
			return nil, errors.New("expected an endpoint like http://127.0.0.1:7700, without credentials or a query")
		}
		t.endpoints = append(t.endpoints, newEndpoint(index, strings.TrimRight(address, "/")))
	}

	t.current.Store(t.endpoints[0])
	return t, nil
}

// RoundTrip implements http.RoundTripper. It holds the body of the request in memory.
func (t *Transport) RoundTrip(request *http.Request) (*http.Response, error) {
	if bucket, isCreation := bucketOfCreation(request); isCreation {
		return t.create(request, bucket)
	}
	return t.roundTrip(request)
}

// CloseIdleConnections closes the idle connections of Base and of its clones. http.Client's method of that name calls it.
func (t *Transport) CloseIdleConnections() {
	for _, endpoint := range t.endpoints {
		endpoint.closeIdleConnections()
	}

	if base, ok := t.Base.(interface{ CloseIdleConnections() }); ok {
		base.CloseIdleConnections()
	}
}

func (t *Transport) roundTrip(request *http.Request) (*http.Response, error) {
	c, err := t.newCall(request)
	if err != nil {
		return nil, err
	}

	result := c.retry()
	switch {
	case result.err == nil && (result.response.StatusCode < 300 || !c.maybeApplied):
		return result.response, nil
	case result.err == nil:
		// The rejection of one attempt says nothing about another, so it must not look like a plain rejection.
		return nil, fmt.Errorf("the write may have been applied: %s: %s", result.response.Status, result.problem.Detail)
	case c.maybeApplied:
		return nil, fmt.Errorf("the write may have been applied: %w", result.err)
	case c.isWrite:
		return nil, fmt.Errorf("%w: %w", ErrNotApplied, result.err)
	default:
		return nil, result.err
	}
}

// after returns the endpoint that comes this many places after another, in a circle.
func (t *Transport) after(from *endpoint, places int) *endpoint {
	return t.endpoints[(from.index+places)%len(t.endpoints)]
}

// move makes later calls begin at another endpoint. If a concurrent call has already moved them, its choice stays.
func (t *Transport) move(from, to *endpoint) {
	t.current.CompareAndSwap(from, to)
}
