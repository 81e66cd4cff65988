// How an attempt has ended.

package failover

import (
	"net/http"
	"strconv"
	"time"
)

// result is what one attempt ends with: a response or an error.
type result struct {
	response *http.Response
	// The body of the response, unless that is a stream.
	body        []byte
	problem     struct{ Type, Detail, Outcome string }
	err         error
	isUnsent    bool
	hasTimedOut bool
}

// isUnknown tells whether the attempt has failed, but may have been carried out.
func (r *result) isUnknown() bool {
	switch {
	case r.err != nil:
		return !r.isUnsent
	case r.problem.Outcome != "":
		return r.problem.Outcome == "unknown"
	default:
		return r.response.StatusCode >= 500
	}
}

// isFinalRejection tells whether the node says that no attempt of the write was applied, and that none will be.
func (r *result) isFinalRejection() bool {
	return r.err == nil && r.response.Header.Get("Idempotency-Final") != ""
}

// isFailure tells whether the fault lies with the node or the connection, and not with the request.
func (r *result) isFailure() bool {
	return r.err != nil || isFailure(r.response.StatusCode)
}

func (r *result) retryAfter() time.Duration {
	if r.err != nil {
		return 0
	}

	seconds, _ := strconv.ParseUint(r.response.Header.Get("Retry-After"), 10, 31)
	return time.Duration(seconds) * time.Second
}

func isFailure(status int) bool {
	return status >= 500 || isTransient(status)
}

// isTransient tells whether another attempt may get another status.
func isTransient(status int) bool {
	switch status {
	case 408, 429, 500, 502, 503, 504, 507:
		return true
	default:
		return false
	}
}
