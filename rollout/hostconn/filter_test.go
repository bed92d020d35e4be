package hostconn

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
)

// A TCP port, as on Windows, leads to Docker only with the secret.
func TestFilterOnTCP(t *testing.T) {
	t.Setenv("TMPDIR", filepath.Join(t.TempDir(), "missing"))
	docker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodDelete {
			t.Errorf("Docker was asked to delete %s", r.URL)
		}
		fmt.Fprint(w, `[{"Id":"old"},{"Id":"kept"},{"Id":"new"}]`)
	}))
	defer docker.Close()
	transport := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("tcp", docker.Listener.Addr().String())
	}}
	expect := func(method, target, want string) {
		req, _ := http.NewRequest(method, target, nil)
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		if got := fmt.Sprintf("%d %s", resp.StatusCode, body); !strings.HasPrefix(got, want) {
			t.Errorf("%s %s: got %q, want %q", method, target, got, want)
		}
	}

	filter := Filter{Hidden: []string{"old"}, Protects: func(context.Context, string) (bool, error) { return true, nil }}
	err := withFilter(transport, filter, func(address string) error {
		base := strings.Replace(address, "tcp:", "http:", 1)
		expect(http.MethodGet, base[:strings.LastIndex(base, "/")]+"/containers/json", "404")
		expect(http.MethodDelete, base+"/v1.51/containers/kept", "204")
		expect(http.MethodGet, base+"/v1.51/containers/json", `200 [{"Id":"new"}]`)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
