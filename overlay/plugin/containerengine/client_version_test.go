package containerengine

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
)

// One client follows an engine through upgrades and a downgrade.
func TestStaticMACWithEachAPIVersion(t *testing.T) {
	const mac = "02:00:00:00:00:07"
	client := NewClient(filepath.Join(t.TempDir(), "docker.sock"))
	for _, engine := range []struct {
		oldest, newest int
		want           string
	}{{24, 51, mac}, {44, 52, mac}, {12, 41, mac}, {40, 55, mac}, {52, 60, ""}} {
		serve := func(w http.ResponseWriter, r *http.Request) {
			minor := engine.newest
			_, _ = fmt.Sscanf(r.URL.Path, "/v1.%d/", &minor)
			w.Header().Set("Api-Version", fmt.Sprint("1.", engine.newest))
			switch {
			case minor < engine.oldest || minor > engine.newest:
				w.WriteHeader(http.StatusBadRequest)
			case minor < 52:
				fmt.Fprintf(w, `{"Config": {"MacAddress": %q}}`, mac)
			default:
				fmt.Fprint(w, "{}")
			}
		}
		l, err := net.Listen("unix", client.Socket)
		if err != nil {
			t.Fatal(err)
		}
		server := &httptest.Server{Listener: l, Config: &http.Server{Handler: http.HandlerFunc(serve)}}
		server.Start()

		if _, err := client.Version(t.Context()); err != nil {
			t.Errorf("API 1.%d: %v", engine.newest, err)
		}
		if c, err := client.Container(t.Context(), "web"); err != nil || c.MAC != engine.want {
			t.Errorf("API 1.%d: got MAC %q, %v; want %q", engine.newest, c.MAC, err, engine.want)
		}
		client.Close()
		server.Close()
	}
}
