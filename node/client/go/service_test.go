// A fake cluster behind one TCP load balancer.

package failover

import (
	"context"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// No step of a test takes this long, even on a busy machine. An attempt may take longer, so only a hedge can be in time.
const patience = 20 * time.Second

// service gives each new connection to the next of its nodes, even to one that has vanished.
type service struct {
	net.Listener
	server *httptest.Server
	nodes  int32

	accepted atomic.Int32
	open     atomic.Int32
	// Whether the connections of node 0 swallow all data.
	hasVanished atomic.Bool
}

type serviceConn struct {
	net.Conn
	service *service
	node    int32
	closed  sync.Once
}

func newService(t *testing.T, protocol string, nodes int32, handler http.HandlerFunc) *service {
	server := httptest.NewUnstartedServer(handler)
	s := &service{Listener: server.Listener, server: server, nodes: nodes}

	server.Listener = s
	server.EnableHTTP2 = protocol == "HTTP/2"
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()

	t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
	return s
}

func (s *service) Accept() (net.Conn, error) {
	conn, err := s.Listener.Accept()
	if err != nil {
		return nil, err
	}

	s.open.Add(1)
	return &serviceConn{Conn: conn, service: s, node: (s.accepted.Add(1) - 1) % s.nodes}, nil
}

func (c *serviceConn) isSilent() bool {
	return c.node == 0 && c.service.hasVanished.Load()
}

func (c *serviceConn) Read(buffer []byte) (int, error) {
	for {
		count, err := c.Conn.Read(buffer)
		if !c.isSilent() {
			return count, err
		}
		if err != nil {
			return 0, err
		}
	}
}

func (c *serviceConn) Write(data []byte) (int, error) {
	if c.isSilent() {
		return len(data), nil
	}
	return c.Conn.Write(data)
}

func (c *serviceConn) Close() error {
	c.closed.Do(func() { c.service.open.Add(-1) })
	return c.Conn.Close()
}

// wrapper hides its transport, as otelhttp does.
type wrapper struct{ inner *http.Transport }

func (w wrapper) RoundTrip(request *http.Request) (*http.Response, error) {
	return w.inner.RoundTrip(request.Clone(request.Context()))
}

func (w wrapper) CloseIdleConnections() {
	w.inner.CloseIdleConnections()
}

// connect returns a transport for the services. Its Base is "plain" or "wrapped".
func connect(t *testing.T, base string, services ...*service) *Transport {
	var endpoints []string
	for _, s := range services {
		endpoints = append(endpoints, s.server.URL)
	}

	inner := services[0].server.Client().Transport.(*http.Transport).Clone()
	inner.MaxIdleConnsPerHost = 100

	transport, _ := New(endpoints...)
	transport.AttemptTimeout = 3 * patience
	transport.Base = inner
	if base == "wrapped" {
		transport.Base = wrapper{inner}
	}

	t.Cleanup(transport.CloseIdleConnections)
	return transport
}

// forEachBase runs a test over each kind of connection.
func forEachBase(t *testing.T, test func(t *testing.T, protocol, base string)) {
	for _, protocol := range []string{"HTTP/1.1", "HTTP/2"} {
		for _, base := range []string{"plain", "wrapped"} {
			protocol, base := protocol, base
			t.Run(protocol+" "+base, func(t *testing.T) {
				t.Parallel()
				test(t, protocol, base)
			})
		}
	}
}

func sendInTime(transport *Transport, route, body string) string {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()

	return send(ctx, transport, route, body, nil)
}

func concurrently(callers int, work func()) {
	var group sync.WaitGroup
	for caller := 0; caller < callers; caller++ {
		group.Add(1)
		go func() {
			defer group.Done()
			work()
		}()
	}
	group.Wait()
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()

	for deadline := time.Now().Add(patience); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("still waiting for", what)
		}
	}
}
