// A POST to a bucket stores a value under a new key. Each attempt of it would create another key, so the transport
// chooses the key itself and sends a PUT. An Idempotency-Key on the POST would not do: the node then chooses a name that
// does not sort by time, or, with the behaviour of 0.4.0, still a new name for each attempt.

package failover

import (
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"sync/atomic"
	"time"
)

var bucketPath = regexp.MustCompile(`^/v1/kv/([A-Za-z0-9._-]+(?:~grouped)?)$`)

// The time in the latest key of this process, in microseconds.
var lastKeyTime atomic.Int64

// bucketOfCreation returns the bucket of a POST that has the same effect as a PUT under a new key. Any other request
// goes unchanged, so that the node can refuse it as a POST.
func bucketOfCreation(request *http.Request) (string, bool) {
	if request.Method != http.MethodPost || parsePath(request.URL.EscapedPath()).hasKey {
		return "", false
	}

	match := bucketPath.FindStringSubmatch(request.URL.Path)
	if match == nil || !hasOnlyPostParameters(request.URL) || hasHeaderAgainstPut(request.Header) {
		return "", false
	}
	return match[1], true
}

func hasOnlyPostParameters(u *url.URL) bool {
	query, err := url.ParseQuery(u.RawQuery)
	for _, name := range []string{"r", "w", "quorum", "timeout", "ttl"} {
		query.Del(name)
	}
	return err == nil && len(query) == 0
}

// hasHeaderAgainstPut looks for a header that a node treats differently in a PUT.
func hasHeaderAgainstPut(header http.Header) bool {
	for name, values := range header {
		switch http.CanonicalHeaderKey(name) {
		case "If-Match", "If-None-Match", "If-Unmodified-Since", "Rondo-Context", "X-Rondo-Context", "Origin":
			return true
		case "Idempotency-Key", "Idempotency-Age", "Idempotency-Series":
			// A node ignores these if they are empty.
			if strings.Join(values, "") != "" {
				return true
			}
		}
	}
	return false
}

// create sends a PUT in place of a POST, and returns the response that the POST would have had.
func (t *Transport) create(post *http.Request, bucket string) (*http.Response, error) {
	key, err := newKey()
	if err != nil {
		if post.Body != nil {
			post.Body.Close()
		}
		return nil, fmt.Errorf("%w: %w", ErrNotApplied, err)
	}
	location := "/v1/kv/" + bucket + "/" + key

	put := *post
	put.Method = http.MethodPut
	put.URL = &url.URL{Path: location, RawQuery: post.URL.RawQuery}

	response, err := t.roundTrip(&put)
	if err != nil {
		return nil, err
	}
	response.Request = post

	if response.StatusCode < 300 {
		markCreated(response, location)
		return response, nil
	}

	// If a proxy redirects the PUT, http.Client sends the POST there.
	if target := response.Header.Get("Location"); target != "" {
		response.Header.Set("Location", strings.Replace(target, "/"+key, "", 1))
	}
	return response, nil
}

func markCreated(response *http.Response, location string) {
	if response.StatusCode == http.StatusNoContent {
		response.Header.Set("Content-Length", "0")
	}

	response.StatusCode = http.StatusCreated
	response.Status = "201 Created"
	response.Header.Set("Location", location)
	response.Header.Del("Idempotency-Replayed")
}

// newKey returns 30 hex digits in the format of a node: the time in microseconds, and a random number.
func newKey() (string, error) {
	random, err := randomHex(8)
	return fmt.Sprintf("%014x%s", nextKeyTime(time.Now()), random), err
}

// nextKeyTime returns a later time in each call, even within one microsecond or after the clock was set back.
func nextKeyTime(now time.Time) int64 {
	for {
		last := lastKeyTime.Load()
		next := max(now.UnixMicro(), last+1)
		if lastKeyTime.CompareAndSwap(last, next) {
			return next
		}
	}
}
