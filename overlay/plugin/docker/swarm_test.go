package docker

import (
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
)

func TestForwarder(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "heddle.sock")
	expect := func(method, body string, code int, want string) {
		t.Helper()
		w := httptest.NewRecorder()
		Forwarder(socket).ServeHTTP(w, httptest.NewRequest("POST", "/NetworkDriver."+method, strings.NewReader(body)))
		if w.Code != code || !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s: %d %s, want %d %s", method, w.Code, w.Body, code, want)
		}
	}
	network := `{"NetworkID":"` + net1 + `"}`
	expect("GetCapabilities", "", 200, "local")
	expect("EndpointOperInfo", network, 200, "Value")
	expect("DeleteNetwork", network, 500, "cannot connect to the heddle daemon")

	n, d := driverWithNetwork(t)
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	s := &httptest.Server{Listener: l, Config: &http.Server{Handler: d.Handler()}}
	s.Start()
	defer s.Close()
	expect("DeleteNetwork", network, 200, "{}")
	expect("CreateNetwork", network, 500, "heddle swarm install")
	if len(n.networks) != 1 {
		t.Errorf("after Swarm deleted its network, got networks %v, want one", n.networks)
	}
}
