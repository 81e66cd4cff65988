// Takes an HTTP/2 connection out of Base, which may be a wrapper that hides its *http.Transport.
//
// A request with Close set makes net/http send no further requests over the connection that it gets, and close that
// connection after its last stream. So a probe with Close retires a connection, and disturbs no other request.

package failover

import (
	"context"
	"net"
	"net/http/httptrace"
	"sync"
	"time"
)

// The probe needs no response to take effect. It takes longer than this only if the connection accepts no more data.
const retirementTimeMax = 50 * time.Millisecond

// retirement is the probe that retires one connection.
type retirement struct {
	conn  net.Conn
	probe *attempt
	// This is closed once the probe has taken effect or has ended.
	written chan struct{}
}

// retirements remembers the recent ones. A second probe for the same connection would retire its healthy successor.
type retirements struct {
	lock   sync.Mutex
	recent map[net.Conn]*retirement
}

// retire begins to retire the connection of an attempt, unless another call has done so.
func (t *Transport) retire(silent *attempt) *retirement {
	conn := silent.conn()

	t.retirements.lock.Lock()
	defer t.retirements.lock.Unlock()

	if known := t.retirements.recent[conn]; known != nil {
		return known
	}
	if t.retirements.recent == nil {
		t.retirements.recent = map[net.Conn]*retirement{}
	}

	r := &retirement{conn: conn, written: make(chan struct{})}
	t.retirements.recent[conn] = r

	markWritten := sync.OnceFunc(func() { close(r.written) })
	ctx := httptrace.WithClientTrace(context.Background(), &httptrace.ClientTrace{WroteHeaders: markWritten})

	request := newProbe(silent.route.endpoint)
	request.Close = true
	r.probe = t.prepare(ctx, silent.route, request)

	go func() {
		r.probe.run()
		markWritten()

		// A connection that does not even answer a probe is dead, and its remaining streams would keep it open.
		if r.probe.hasTimedOut && r.probe.conn() == conn {
			conn.Close()
		}

		// By then, every attempt that was waiting on the connection has timed out.
		time.AfterFunc(2*t.AttemptTimeout, func() { t.retirements.forget(conn) })
	}()
	return r
}

// closeIfMissed closes the connection if the probe has gone over another one. golang.org/x/net/http2.Transport does
// that with every request that has Close set.
func (r *retirement) closeIfMissed() {
	if used := r.probe.conn(); used != nil && used != r.conn {
		r.conn.Close()
	}
}

func (r *retirements) forget(conn net.Conn) {
	r.lock.Lock()
	defer r.lock.Unlock()

	delete(r.recent, conn)
}
