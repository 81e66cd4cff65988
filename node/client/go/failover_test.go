// Tests what is particular to this transport. The scenarios that all clients share are in tests/tests/client/table.
package failover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// script is a server that answers each request with the next handler, and keeps the requests.
type script struct {
	*Transport
	lock sync.Mutex
	seen []*http.Request
}

func serve(t *testing.T, answers ...http.HandlerFunc) *script {
	s := &script{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Header.Set("Body", string(body))
		s.lock.Lock()
		answer := answers[len(s.seen)]
		s.seen = append(s.seen, r)
		s.lock.Unlock()
		answer(w, r)
	}))
	t.Cleanup(server.Close)
	s.Transport, _ = New(server.URL+"/a/", server.URL+"/b")
	s.AttemptTimeout = time.Minute

	// A probe or a hedge would use up an answer.
	s.DisableHedging = true
	return s
}

func (s *script) requests() []*http.Request {
	s.lock.Lock()
	defer s.lock.Unlock()
	return s.seen
}

func status(code int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(code)
		io.WriteString(w, body)
	}
}

func lost(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

func cutOff(w http.ResponseWriter, r *http.Request) {
	io.WriteString(w, "1")
	w.(http.Flusher).Flush()
	lost(w, r)
}

// send returns the status and the body, or what the error says about the write.
func send(ctx context.Context, transport *Transport, route, body string, header http.Header) string {
	method, path, _ := strings.Cut(route, " ")
	request, _ := http.NewRequestWithContext(ctx, method, "http://rondo"+path, strings.NewReader(body))
	for name, values := range header {
		request.Header[name] = values
	}
	response, err := (&http.Client{Transport: transport}).Do(request)
	if errors.Is(err, ErrNotApplied) {
		return "not applied"
	} else if err != nil {
		return "maybe applied"
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return fmt.Sprint(response.StatusCode, " ", string(text))
}

func equal[T comparable](t *testing.T, got, wanted T) {
	t.Helper()
	if got != wanted {
		t.Errorf("got %v, wanted %v", got, wanted)
	}
}

func TestWhatIsRetried(t *testing.T) {
	ok, refused := status(200, "12"), status(412, "no")
	forgotten := status(503, `{"type":"urn:rondo:problem:outcome-forgotten","outcome":"unknown"}`)
	notApplied := status(503, `{"outcome":"not-applied"}`)
	for _, c := range []struct {
		route, wanted string
		answers       []http.HandlerFunc
	}{
		{"POST /v1/kv/b/k?add=1", "200 12", []http.HandlerFunc{lost, cutOff, status(502, ""), ok}},
		{"POST /v1/batch", "200 12", []http.HandlerFunc{cutOff, ok}},
		{"POST /v1/transaction", "200 12", []http.HandlerFunc{lost, ok}},
		{"GET /v1/cluster", "200 12", []http.HandlerFunc{lost, ok}},
		{"GET /v1/kv/b/k", "412 no", []http.HandlerFunc{lost, refused}},
		{"PUT /v1/kv/b/k", "412 no", []http.HandlerFunc{notApplied, refused}},
		{"PUT /v1/kv/b/k", "401 ", []http.HandlerFunc{status(401, "")}},
		{"PUT /v1/kv/b/k", "maybe applied", []http.HandlerFunc{lost, refused}},
		{"PUT /v1/kv/b/k", "maybe applied", []http.HandlerFunc{lost, forgotten}},
		{"POST /v1/tokens", "200 12", []http.HandlerFunc{notApplied, status(429, ""), ok}},
		{"POST /v1/tokens", "maybe applied", []http.HandlerFunc{lost}},
		{"DELETE /v1/kv/b?prefix=a/b", "maybe applied", []http.HandlerFunc{status(504, "")}},
	} {
		t.Run(c.route, func(t *testing.T) {
			s := serve(t, c.answers...)
			equal(t, send(context.Background(), s.Transport, c.route, "body", nil), c.wanted)
			equal(t, len(s.requests()), len(c.answers))
			for _, request := range s.requests() {
				equal(t, request.Header.Get("Body"), "body")
			}
		})
	}
}

// net/http would repeat a request without a body by itself, if a connection that it has used before breaks.
func TestEachRetryHasTheKeyAndAnAge(t *testing.T) {
	s := serve(t, status(204, ""), lost, status(204, ""), status(204, ""))
	own := http.Header{"Idempotency-Key": {"job-7"}, "Idempotency-Age": {"5000"}}
	for _, header := range []http.Header{nil, nil, own} {
		equal(t, send(context.Background(), s.Transport, "POST /v1/kv/b/a%2F..?add=1", "", header), "204 ")
	}
	first, retry, named := s.requests()[1], s.requests()[2], s.requests()[3]
	equal(t, first.RequestURI+" "+retry.RequestURI, "/a/v1/kv/b/a%2F..?add=1 /b/v1/kv/b/a%2F..?add=1")
	equal(t, named.RequestURI, retry.RequestURI)
	equal(t, retry.Header.Get("Idempotency-Key"), first.Header.Get("Idempotency-Key"))
	equal(t, first.Header.Get("Idempotency-Age") == "" && retry.Header.Get("Idempotency-Age") != "", true)
	age, _ := strconv.Atoi(named.Header.Get("Idempotency-Age"))
	equal(t, age > 5000, true)
	equal(t, strings.Join(named.Header.Values("Idempotency-Key"), ","), "job-7")
}

func TestAnErrorSaysWhetherTheWriteWasSent(t *testing.T) {
	server := httptest.NewServer(nil)
	server.Close()
	closed, _ := New(server.URL)
	closed.Timeout = 0
	equal(t, send(context.Background(), closed, "PUT /v1/kv/b/k", "", nil), "not applied")

	ctx, cancel := context.WithCancel(context.Background())
	s := serve(t, func(_ http.ResponseWriter, r *http.Request) {
		cancel()
		<-r.Context().Done()
	})
	equal(t, send(ctx, s.Transport, "PUT /v1/kv/b/k", "", nil), "maybe applied")
	equal(t, send(ctx, s.Transport, "PUT /v1/kv/b/k", "", nil), "not applied")
}

func TestA401IsRetriedOnlyIfTheTokenHasChanged(t *testing.T) {
	s := serve(t, status(401, ""), status(401, ""))
	s.Token = func() (string, error) { return fmt.Sprintln(min(1, len(s.requests()))), nil }
	equal(t, send(context.Background(), s.Transport, "PUT /v1/kv/b/k", "", nil), "401 ")
	equal(t, s.requests()[1].Header.Get("Authorization"), "Bearer 1")
}

func TestAWatchIsPassedOnAsItArrives(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, ":")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	})
	response, err := (&http.Client{Transport: s.Transport}).Get("http://rondo/v1/watch/b")
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	_, err = io.ReadFull(response.Body, make([]byte, 1))
	equal(t, err, nil)
}

func TestThePathIsRepeatedOnlyWhereAKeyCouldBeRewritten(t *testing.T) {
	for route, wanted := range map[string]string{
		"GET /v1/kv/b/a//b":      "/v1/kv/b/a//b",
		"GET /v1/kv/b/a/":        "/v1/kv/b/a/",
		"GET /v1/replicas/b/..":  "/v1/replicas/b/..",
		"DELETE /v1/kv/b/":       "/v1/kv/b/",
		"GET /v1/kv/b/?prefix=a": "",
		"GET /v1/buckets/":       "",
		"GET /v1/buckets/b/":     "",
		"GET /v1/cluster/":       "",
	} {
		s := serve(t, status(200, ""))
		send(context.Background(), s.Transport, route, "", nil)
		equal(t, s.requests()[0].Header.Get("X-Rondo-Path"), wanted)
	}
}
