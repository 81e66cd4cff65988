// A program that uses every public item of the package from release 0.5.0 on. No line may change or go. Each release adds its
// new items.
package failover_test

import (
	"net/http"
	"testing"
	"time"

	"rondo/failover"
)

// A pointer pins the exact type of a field or a variable.
var (
	transport failover.Transport

	_ func(...string) (*failover.Transport, error) = failover.New
	_ *error                                       = &failover.ErrNotApplied
	_ http.RoundTripper                            = &transport
	_ *http.RoundTripper                           = &transport.Base
	_ *func() (string, error)                      = &transport.Token
	_ *time.Duration                               = &transport.Timeout
	_ *time.Duration                               = &transport.AttemptTimeout
	_ *bool                                        = &transport.DisableHedging
	_ func()                                       = transport.CloseIdleConnections
)

func TestTheDefaultsOfAReleaseStay(t *testing.T) {
	made, err := failover.New("http://127.0.0.1:7700", "https://127.0.0.1:7710/")
	if err != nil {
		t.Fatal(err)
	}
	if made.Base != http.DefaultTransport || made.Token != nil {
		t.Errorf("the base is %T, and the token is set: %t", made.Base, made.Token != nil)
	}
	if made.Timeout != 30*time.Second || made.AttemptTimeout != 6*time.Second {
		t.Errorf("the timeouts are %v and %v", made.Timeout, made.AttemptTimeout)
	}
}
