package local

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/httpjson"
	"github.com/heddle-net/heddle/overlay/problem"
)

// levelNode is a daemon in no cluster, which records the workloads that it has attached.
type levelNode struct {
	Node
	mu                 sync.Mutex
	requests, attached []string
	connections        int
}

func (n *levelNode) Cluster() calls.Cluster { return levelCluster{} }

func (n *levelNode) Status(context.Context) (overlay.Status, error) {
	return overlay.Status{Version: "v1"}, nil
}

func (n *levelNode) Attach(_ context.Context, r overlay.AttachRequest) (overlay.AttachReply, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.attached = append(n.attached, r.Name)
	return overlay.AttachReply{}, nil
}

type levelCluster struct{ calls.Cluster }

func (levelCluster) Backup(context.Context) (overlay.Backup, error) { return overlay.Backup{}, nil }

func (levelCluster) Network(_ context.Context, ref string) (overlay.NetworkRow, error) {
	return overlay.NetworkRow{}, overlay.Errorf(overlay.NotFound, "network %s not found", ref)
}

// The beginnings of the paths that each version has no route for.
var (
	thisVersion  []string
	lastRelease  = []string{"/level/"}
	olderVersion = []string{"/level/", "/v1/doctor/ports"}
)

func startVersion(t *testing.T, lacks []string) (*levelNode, *Client) {
	n := &levelNode{}
	api := NewHandler(n)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		n.mu.Lock()
		n.requests = append(n.requests, r.URL.Path)
		n.mu.Unlock()
		if slices.ContainsFunc(lacks, func(prefix string) bool { return strings.HasPrefix(r.URL.Path, prefix) }) {
			serveUnknown(w, r)
			return
		}
		api.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)

	c := NewClientBy(func(ctx context.Context, _, _ string) (net.Conn, error) {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.connections++
		return new(net.Dialer).DialContext(ctx, "tcp", server.Listener.Addr().String())
	})
	t.Cleanup(c.Close)
	return n, c
}

func TestSupportedDaemonsServeEachCallOnce(t *testing.T) {
	for name, tc := range map[string]struct {
		lacks    []string
		network  string
		requests int
	}{
		"this version":                   {thisVersion, "blue", 3},
		"the last release":               {lastRelease, "blue", 5},
		"a large call, this version":     {thisVersion, strings.Repeat("x", httpjson.MaxBody/2), 4},
		"a large call, the last release": {lastRelease, strings.Repeat("x", httpjson.MaxBody/2), 4},
	} {
		t.Run(name, func(t *testing.T) {
			n, c := startVersion(t, tc.lacks)
			if _, err := c.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: tc.network}); err != nil {
				t.Fatal(err)
			}
			if _, err := c.Network(t.Context(), "a/b"); overlay.KindOf(err) != overlay.NotFound || err.Error() != "network a/b not found" {
				t.Errorf("a missing network: got %v", err)
			}
			if s, err := c.Status(t.Context()); err != nil || len(s.ProblemList) > 0 {
				t.Errorf("got the status %+v, %v", s, err)
			}
			if len(n.attached) != 1 || len(n.requests) != tc.requests {
				t.Errorf("attached %q with the requests %q, want one attach and %d requests", n.attached, n.requests, tc.requests)
			}
		})
	}
}

func TestOlderDaemonIsRefused(t *testing.T) {
	n, c := startVersion(t, olderVersion)
	isRefusal := func(err error) bool {
		return overlay.KindOf(err) == overlay.Unsupported && overlay.HasCode(err, overlay.CodeTooOld) &&
			strings.Contains(err.Error(), overlay.UpgradeAdvice)
	}

	var warnings []string
	c.Warn = func(more []string) { warnings = append(warnings, more...) }
	if _, err := c.Backup(t.Context()); err != nil || len(warnings) != 1 {
		t.Errorf("a backup: got %v and the warnings %q, want only one warning", err, warnings)
	}

	if _, err := c.Attach(t.Context(), overlay.AttachRequest{Name: "web"}); !isRefusal(err) || len(n.attached) > 0 {
		t.Errorf("got %v after attaching %q, want a refusal before any change", err, n.attached)
	}
	if _, err := c.WorkloadProgress(t.Context(), overlay.WorkloadRef{Name: "web"}); !isRefusal(err) {
		t.Errorf("a workload's progress: got %v, want a refusal", err)
	}

	s, err := c.Status(t.Context())
	if !isRefusal(err) || s.Version != "v1" || len(s.Problems) != 1 || len(s.ProblemList) != 1 ||
		s.ProblemList[0].Code != problem.UpgradeRequired || s.ProblemList[0].Severity != problem.Outage {
		t.Errorf("got the status %+v, %v; want an outage and a refusal", s, err)
	}
	if n.connections != 1 { // over SSH, each is a login
		t.Errorf("the client has connected %d times", n.connections)
	}
}
