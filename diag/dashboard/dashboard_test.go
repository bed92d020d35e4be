package dashboard

import (
	"bufio"
	"context"
	"encoding/json"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// fakeSource has two workloads; a sends 1000 bytes per second to b.
type fakeSource struct{ began time.Time }

func (s fakeSource) Snapshot(context.Context) (Snapshot, error) {
	sent := uint64(time.Since(s.began).Seconds() * 1000)
	ip := netip.MustParsePrefix
	return Snapshot{
		Node:  "one",
		Nodes: []overlay.NodeRow{{ID: "n1", Name: "one", Status: "ready"}},
		Endpoints: []overlay.Endpoint{
			{ID: "a", Name: "<b>a", Node: "n1", NetworkID: "blue", IPv4: ip("10.0.0.2/24")},
			{ID: "b", Name: "b", Node: "n1", NetworkID: "blue", IPv4: ip("10.0.0.3/24")},
		},
		Traffic: []traffic.Reading{{
			Node: "n1", At: time.Now(),
			Conversations: []traffic.Conversation{
				{Endpoint: "a", Peer: ip("10.0.0.3/24").Addr(), Connections: 1, Sent: sent},
				{Endpoint: "b", Peer: ip("10.0.0.2/24").Addr(), Connections: 1, Received: sent},
			},
		}},
	}, nil
}

func (fakeSource) Doctor(_ context.Context, id overlay.NodeID) (overlay.Diagnosis, error) {
	return overlay.Diagnosis{Name: string(id)}, nil
}

// newBrowser returns an HTTP client that keeps cookies.
func newBrowser(t *testing.T) *http.Client {
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	return &http.Client{Jar: jar, Timeout: 10 * time.Second}
}

func status(t *testing.T, c *http.Client, address string) int {
	t.Helper()
	resp, err := c.Get(address)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	return resp.StatusCode
}

func TestLoginLinkIsSingleUse(t *testing.T) {
	auth, key := OneTime()
	s := httptest.NewServer(NewHandler(fakeSource{time.Now()}, auth))
	defer s.Close()
	first, second := newBrowser(t), newBrowser(t)
	for _, step := range []struct {
		who  *http.Client
		path string
		want int
	}{
		{first, "/", 403},
		{first, "/live", 403},
		{first, "/doctor/n1", 403},
		{first, "/enter?key=wrong", 403},
		{first, "/enter?key=" + key, 200},
		{first, "/", 200},
		{first, "/doctor/n1", 200},
		{second, "/enter?key=" + key, 403},
		{second, "/", 403},
	} {
		if got := status(t, step.who, s.URL+step.path); got != step.want {
			t.Errorf("%s: %d, want %d", step.path, got, step.want)
		}
	}
}

func TestTokenAllowsManySessions(t *testing.T) {
	const token = "correct horse battery staple"
	s := httptest.NewTLSServer(NewHandler(fakeSource{time.Now()}, ByToken(token)))
	defer s.Close()
	for _, c := range []struct {
		token string
		want  int
	}{{"wrong", 403}, {token, 200}, {token, 200}} {
		browser := newBrowser(t)
		browser.Transport = s.Client().Transport
		resp, err := browser.PostForm(s.URL+"/enter", url.Values{"key": {c.token}})
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if got := status(t, browser, s.URL+"/"); got != c.want {
			t.Errorf("with %q: %d, want %d", c.token, got, c.want)
		}
	}
	if got := status(t, newTLSBrowser(t, s), s.URL+"/enter?key="+url.QueryEscape(token)); got != 403 {
		t.Errorf("token in the URL: %d, want 403", got)
	}
}

func newTLSBrowser(t *testing.T, s *httptest.Server) *http.Client {
	v := newBrowser(t)
	v.Transport = s.Client().Transport
	return v
}

// A browser receives the full state first, and then only changes.
func TestLiveStreamSendsOnlyChanges(t *testing.T) {
	auth, key := OneTime()
	s := httptest.NewServer(NewHandler(fakeSource{time.Now()}, auth))
	defer s.Close()
	browser := newBrowser(t)
	status(t, browser, s.URL+"/enter?key="+key)
	resp, err := browser.Get(s.URL + "/live")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	lines := bufio.NewScanner(resp.Body)
	next := func() (c map[string]change) {
		for lines.Scan() {
			if data, ok := strings.CutPrefix(lines.Text(), "data: {"); ok {
				if err := json.Unmarshal([]byte("{"+data), &c); err != nil {
					t.Fatal(err)
				}
				return c
			}
		}
		t.Fatal("the stream ended: ", lines.Err())
		return nil
	}
	first := next()
	if len(first["endpoints"].Set) != 2 || len(first["nodes"].Set) != 1 {
		t.Errorf("first: %v", first)
	}
	second := next()
	var conv conversation
	_ = json.Unmarshal(second["conversations"].Set["a b"], &conv)
	if len(second) != 1 || conv.Sent < 900 || conv.Sent > 1100 || conv.From != "a" {
		t.Errorf("second update = %v with %+v, want only a conversation from a at about 1000 bytes/s", second, conv)
	}
}
