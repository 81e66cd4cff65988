// The connections to each endpoint, and how calls leave one that is silent (rule 4 of docs/clients/overview.md#failover).
//
// net/http cannot be asked for a new connection. But a clone of an *http.Transport has no connections, so its first
// request opens one, and its second one reuses that. retire.go covers a Base that cannot be cloned.

package failover

import (
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// A clone gets this limit if Base has none, because the program may not know that there are clones to close.
	idleConnectionTimeout = 90 * time.Second
	// HTTP/2 forgets a cancelled stream shortly after its request has returned. Only then is the connection idle.
	streamCleanupTime = time.Second
)

// pool is a set of connections to one endpoint.
type pool struct {
	// This is nil for the connections of Base itself.
	clone *http.Transport
	// The routes that hold the pool, and its endpoint while that uses it.
	users       atomic.Int32
	speaksHTTP2 atomic.Bool
}

func newPool(clone *http.Transport) *pool {
	p := &pool{clone: clone}
	p.retain()
	return p
}

func (p *pool) retain() {
	p.users.Add(1)
}

func (p *pool) release() {
	if p.users.Add(-1) == 0 && p.clone != nil {
		p.clone.CloseIdleConnections()
		time.AfterFunc(streamCleanupTime, p.clone.CloseIdleConnections)
	}
}

// endpoint is the address of a node or a proxy.
type endpoint struct {
	index int
	url   string
	// Whether the latest response used HTTP/1.1. Before the first one, HTTP/2 is assumed.
	speaksHTTP1 atomic.Bool

	lock sync.Mutex
	pool *pool
	// When a probe last began to open an HTTP/2 connection.
	claimedAt time.Time
}

func newEndpoint(index int, url string) *endpoint {
	return &endpoint{index: index, url: url, pool: newPool(nil)}
}

// acquire returns the usual route to the endpoint. The caller must release it.
func (e *endpoint) acquire() route {
	e.lock.Lock()
	defer e.lock.Unlock()

	e.pool.retain()
	return route{endpoint: e, pool: e.pool}
}

// replace gives later calls another pool, unless a concurrent call has done so. Requests in the old pool keep running.
func (e *endpoint) replace(old, next *pool) {
	e.lock.Lock()
	isCurrent := e.pool == old
	if isCurrent {
		next.retain()
		e.pool = next
	}
	e.lock.Unlock()

	if isCurrent {
		old.release()
	}
}

// claimNewConnection allows one new connection in each interval between probes, however many calls are late.
func (e *endpoint) claimNewConnection(now time.Time) bool {
	e.lock.Lock()
	defer e.lock.Unlock()

	if now.Sub(e.claimedAt) < quickProbeInterval {
		return false
	}
	e.claimedAt = now
	return true
}

func (e *endpoint) closeIdleConnections() {
	route := e.acquire()
	defer route.release()

	if route.pool.clone != nil {
		route.pool.clone.CloseIdleConnections()
	}
}

// route is an endpoint with the pool through which an attempt reaches it.
type route struct {
	endpoint *endpoint
	pool     *pool
	// If the pool was made for a probe, this is the one that the endpoint had then.
	bypassed *pool
}

func (r route) release() {
	r.pool.release()
}

func (t *Transport) roundTripperOf(p *pool) http.RoundTripper {
	if p.clone != nil {
		return p.clone
	}
	return t.Base
}

func (t *Transport) canClone() bool {
	_, ok := t.Base.(*http.Transport)
	return ok
}

// clonePool returns a pool without connections, or nil if Base cannot be cloned.
func (t *Transport) clonePool() *pool {
	base, ok := t.Base.(*http.Transport)
	if !ok {
		return nil
	}
	clone := base.Clone()

	// The clone needs an HTTP/2 client of its own. If golang.org/x/net/http2 has configured Base, it would share Base's
	// connections. If Base has HTTP/2 only by default, it would offer HTTP/2 in ALPN and then not speak it.
	if base.TLSNextProto["h2"] != nil {
		clone.TLSNextProto = nil
		clone.ForceAttemptHTTP2 = true
	}

	if clone.IdleConnTimeout == 0 {
		clone.IdleConnTimeout = idleConnectionTimeout
	}
	return newPool(clone)
}

// overNewConnection takes over a usual route, and returns one that avoids the connection of a late attempt.
func (t *Transport) overNewConnection(usual route, late *attempt) route {
	fresh := t.clonePool()
	if fresh == nil {
		if usual.endpoint == late.route.endpoint {
			late.leaveConnection()
		}
		return usual
	}

	usual.release()
	return route{endpoint: usual.endpoint, pool: fresh, bypassed: usual.pool}
}

// prefer sends later calls along a route that has responded before a late attempt did.
func (t *Transport) prefer(winner route, loser *attempt) {
	// A pool of HTTP/1.1 stays, because its other connections may lead to healthy nodes. But if it is empty, the next
	// call would open a connection, which a load balancer may give to the same node again.
	isEmpty := winner.bypassed == loser.route.pool && loser.isAloneInPool()
	if winner.bypassed != nil && (winner.pool.speaksHTTP2.Load() || isEmpty) {
		winner.endpoint.replace(winner.bypassed, winner.pool)
	}

	t.move(loser.route.endpoint, winner.endpoint)

	if loser.isHTTP2() {
		loser.leaveConnection()
	}
}

// isAloneInPool tells whether the attempt has found no idle connection, and no other call uses its pool.
func (a *attempt) isAloneInPool() bool {
	if info := a.connection.Load(); info != nil && info.Reused {
		return false
	}

	// One user is the endpoint.
	return a.route.pool.users.Load() <= 2
}

// leaveConnection keeps later attempts from the connection of this one. Other requests on it keep running.
func (a *attempt) leaveConnection() {
	fresh := a.transport.clonePool()
	if fresh != nil {
		a.route.endpoint.replace(a.route.pool, fresh)
		fresh.release()
	}

	// A clone closes its connections after its last request. Base would keep a dead one, and give it to its other users.
	if a.route.pool.clone != nil || !a.isHTTP2() {
		return
	}
	retirement := a.transport.retire(a)

	// Without a clone, the next attempt goes through Base too, and must not overtake the retirement.
	if fresh == nil {
		sleep(retirementTimeMax, retirement.written)
	}
}

// leaveAfterTimeout is leaveConnection for an attempt that has been silent for AttemptTimeout.
func (a *attempt) leaveAfterTimeout() {
	a.leaveConnection()

	if !a.transport.canClone() && a.isHTTP2() {
		a.transport.retire(a).closeIfMissed()
	}
}
