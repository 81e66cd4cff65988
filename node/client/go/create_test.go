package failover

import (
	"context"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"
)

func TestAPostToABucketIsRetriedUnderOneKey(t *testing.T) {
	replayed := func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("ETag", `"1"`)
		w.Header().Set("Idempotency-Replayed", "true")
		w.WriteHeader(204)
	}
	s := serve(t, lost, replayed)

	response, err := (&http.Client{Transport: s.Transport}).Post("http://rondo/v1/kv/b%7Egrouped?ttl=1h", "text/plain", strings.NewReader("v"))
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()

	location := response.Header.Get("Location")
	equal(t, regexp.MustCompile(`^/v1/kv/b~grouped/[0-9a-f]{30}$`).MatchString(location), true)
	equal(t, response.Status, "201 Created")
	equal(t, response.Header.Get("ETag"), `"1"`)
	equal(t, response.Header.Get("Idempotency-Replayed"), "")

	first, retry := s.requests()[0], s.requests()[1]
	equal(t, first.Method+" "+first.RequestURI, "PUT /a"+location+"?ttl=1h")
	equal(t, retry.Method+" "+retry.RequestURI, "PUT /b"+location+"?ttl=1h")
	equal(t, retry.Header.Get("Idempotency-Key"), first.Header.Get("Idempotency-Key"))
	equal(t, retry.Header.Get("Content-Type")+" "+retry.Header.Get("Body"), "text/plain v")
}

func TestAPostGetsTheValueOrTheRejectionOfItsPut(t *testing.T) {
	s := serve(t, status(200, "v"), status(413, "no"))
	equal(t, send(context.Background(), s.Transport, "POST /v1/kv/b", "v", http.Header{"Prefer": {"return=representation"}}), "201 v")
	equal(t, send(context.Background(), s.Transport, "POST /v1/kv/b", "v", nil), "413 no")
}

func TestARedirectedPostStillGoesToTheBucket(t *testing.T) {
	redirect := func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, strings.TrimPrefix(r.URL.Path, "/a"), http.StatusPermanentRedirect)
	}
	s := serve(t, redirect, status(204, ""))

	equal(t, send(context.Background(), s.Transport, "POST /v1/kv/b", "v", nil), "201 ")
}

func TestAPostThatIsNotLikeAPutGoesUnchanged(t *testing.T) {
	for _, c := range []struct {
		path   string
		header http.Header
	}{
		{"/v1/kv/b", http.Header{"Idempotency-Key": {"job-7"}}},
		{"/v1/kv/b", http.Header{"idempotency-key": {"job-7"}}},
		{"/v1/kv/b", http.Header{"If-None-Match": {"*"}}},
		{"/v1/kv/b", http.Header{"Rondo-Context": {"abc"}}},
		{"/v1/kv/b?if_field=/a&eq=1", nil},
		{"/v1/kv/b?add=1", nil},
		{"/v1/kv/b/", nil},
		{"/v1/kv/a%2Fb", nil},
		{"/v1/kv/a%20b", nil},
	} {
		s := serve(t, lost)
		equal(t, send(context.Background(), s.Transport, "POST "+c.path, "v", c.header), "maybe applied")
		equal(t, s.requests()[0].Method+" "+s.requests()[0].RequestURI, "POST /a"+c.path)
	}
}

func TestNewKeysSortInTheOrderOfTheirCalls(t *testing.T) {
	last := ""
	for count := 0; count < 1000; count++ {
		key, _ := newKey()
		equal(t, key > last, true)
		last = key
	}

	latest := nextKeyTime(time.Now())
	equal(t, nextKeyTime(time.Now().Add(-time.Hour)) > latest, true)
}
