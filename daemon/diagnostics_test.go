//go:build linux

package daemon

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/daemon/config"
)

// Members of the socket group and unidentified callers cannot use the debug endpoints.
func TestProfilesRequireRoot(t *testing.T) {
	w := httptest.NewRecorder()
	requireRoot(func(http.ResponseWriter, *http.Request) { t.Error("the handler was called") })(w,
		httptest.NewRequest(http.MethodGet, "/debug/pprof/heap", nil))
	if w.Code != http.StatusForbidden {
		t.Errorf("status = %d, want 403: %s", w.Code, w.Body)
	}
}

// The metrics address must not expose the API or the debug endpoints.
func TestMetricsAddressServesOnlyMetrics(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	at := l.Addr().String()
	l.Close()
	d := &Daemon{core: &core{
		cfg: Config{MetricsAddress: at}, log: slog.New(slog.DiscardHandler),
	}}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		ended <- d.serveMetrics(ctx, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, "metrics")
		}))
	}()
	for end := time.Now().Add(5 * time.Second); ; time.Sleep(time.Millisecond) {
		c, err := net.Dial("tcp", at)
		if err == nil {
			c.Close()
			break
		}
		if time.Now().After(end) {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		method, path string
		want         int
	}{
		{"GET", "/metrics", 200},
		{"POST", "/metrics", 405},
		{"GET", "/v1/status", 404},
		{"GET", "/debug/pprof/", 404},
		{"GET", "/", 404},
	} {
		r, err := http.NewRequest(c.method, "http://"+at+c.path, nil)
		if err != nil {
			t.Fatal(err)
		}
		got, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		got.Body.Close()
		if got.StatusCode != c.want {
			t.Errorf("%s %s: %d, want %d", c.method, c.path, got.StatusCode, c.want)
		}
	}
	stop()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

func TestMetricsAddressValidation(t *testing.T) {
	for at, good := range map[string]bool{
		"": true, ":5380": true, "127.0.0.1:5380": true, "[fd00::1]:5380": true,
		"10.0.0.1": false, "web:5380": false, ":0": false, ":http": false, ":65536": false,
		":5377": false, "127.0.0.1:5378": false, // the control and gossip ports
	} {
		c := config.Default()
		c.MetricsAddress = at
		if err := c.Validate(); (err == nil) != good {
			t.Errorf("%q: %v", at, err)
		} else if err != nil && !strings.Contains(err.Error(), "metrics-address") {
			t.Errorf("%q: the error does not name the key: %v", at, err)
		}
	}
}
