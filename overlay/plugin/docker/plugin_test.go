package docker

import (
	"cmp"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// testRegistry returns a registry whose plugins respond from a table and record their requests.
func testRegistry(t *testing.T, answers map[string]string) (p Registry, requests func() []string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "plugins") // short enough for a socket's path
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	var mu sync.Mutex // an abandoned request may still be in progress
	var all []string
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		b, _ := io.ReadAll(r.Body)
		method := strings.TrimPrefix(r.URL.Path, "/")
		mu.Lock()
		all = append(all, strings.TrimSpace(method+" "+string(b)))
		mu.Unlock()
		answer := cmp.Or(answers[method], "{}")
		if answer == "hangs" {
			<-r.Context().Done()
			return
		}
		if strings.Contains(answer, `"Err"`) {
			w.WriteHeader(http.StatusInternalServerError)
		}
		fmt.Fprint(w, answer)
	})
	l, err := net.Listen("unix", filepath.Join(dir, "byname.sock"))
	if err != nil {
		t.Fatal(err)
	}
	byName := httptest.NewUnstartedServer(handler)
	byName.Listener = l
	byName.Start()
	t.Cleanup(byName.Close)
	for _, file := range []string{"0a1b/managed.sock", "0a1b/twice.sock", "2c3d/twice.sock"} {
		at := filepath.Join(dir, file)
		if err := errors.Join(os.MkdirAll(filepath.Dir(at), 0o700), os.Symlink(filepath.Join(dir, "byname.sock"), at)); err != nil {
			t.Fatal(err)
		}
	}
	byAddr, tlsServer := httptest.NewServer(handler), httptest.NewTLSServer(handler)
	t.Cleanup(byAddr.Close)
	t.Cleanup(tlsServer.Close)
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	untrustedCA := &x509.Certificate{SerialNumber: big.NewInt(1), IsCA: true, BasicConstraintsValid: true, NotAfter: time.Now().Add(time.Hour)}
	other, err := x509.CreateCertificate(rand.Reader, untrustedCA, untrustedCA, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	specWithCA := func(ca string) string {
		return fmt.Sprintf(`{"Addr":%q,"TLSConfig":{"CAFile":%q}}`, tlsServer.URL, filepath.Join(dir, ca))
	}
	pemOf := func(der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	}
	for name, text := range map[string]string{
		"own.pem": pemOf(tlsServer.Certificate().Raw), "signed.json": specWithCA("own.pem"),
		"other.pem": pemOf(other), "untrusted.json": specWithCA("other.pem"), "unnamed.json": fmt.Sprintf(`{"Addr":%q}`, tlsServer.URL),
		"spec.spec":      strings.Replace(byAddr.URL, "http", "tcp", 1) + "\n",
		"json.json":      fmt.Sprintf(`{"Name":"json","Addr":%q,"TLSConfig":{"InsecureSkipVerify":true}}`, tlsServer.URL),
		"gone.spec":      "unix://" + filepath.Join(dir, "gone"),
		"malformed.spec": "nowhere",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return NewRegistry(dir, dir), func() []string {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(all)
	}
}

func TestPluginsAreFound(t *testing.T) {
	p, _ := testRegistry(t, map[string]string{"Plugin.Activate": `{"Implements":["NetworkDriver"]}`})
	for name, wantErr := range map[string]string{
		"byname": "", "spec": "", "json": "", "gone": "did not respond to Plugin.Activate", "malformed": "unix:///path", "none": "start the plugin",
		"managed": "", "twice": "disable all but one",
		"signed": "", "untrusted": "/other.pem: ", "unnamed": "the system CAs: ",
	} {
		_, err := p.Find(t.Context(), name, "NetworkDriver")
		if (err == nil) != (wantErr == "") || err != nil && !strings.Contains(err.Error(), wantErr) {
			t.Errorf("%s: %v, want %q", name, err, wantErr)
		}
	}
	if _, err := p.Find(t.Context(), "byname", "IpamDriver"); err == nil || !strings.Contains(err.Error(), "does not implement IpamDriver") {
		t.Errorf("Find of a network driver as IpamDriver returned %v", err)
	}
}

// After a plugin times out, calls to it fail fast until the backoff ends. Other plugins are
// unaffected.
func TestBackoffAfterPluginTimeout(t *testing.T) {
	p, requests := testRegistry(t, map[string]string{"Plugin.Activate": `{"Implements":["NetworkDriver"]}`, "NetworkDriver.DeleteNetwork": "hangs"})
	plugin, err := p.Find(t.Context(), "byname", "NetworkDriver")
	if err != nil {
		t.Fatal(err)
	}
	plugin.timeout = 20 * time.Millisecond
	if err := plugin.DeleteNetwork(t.Context(), "n1"); err == nil || !strings.Contains(err.Error(), "did not respond") {
		t.Errorf("got %v, want a timeout", err)
	}
	activations := func() int { // the abandoned request may be recorded at any time
		return strings.Count(strings.Join(requests(), " "), "Plugin.Activate")
	}
	before := activations()
	if _, err := p.Find(t.Context(), "byname", "NetworkDriver"); err == nil || !strings.Contains(err.Error(), "will be retried in") || activations() > before {
		t.Errorf("got %v, want an immediate failure", err)
	}
	if _, err := p.Find(t.Context(), "spec", "NetworkDriver"); err != nil {
		t.Errorf("another plugin: %v", err)
	}
	p.breaker.timedOutAt["byname"] = time.Now().Add(-backoffTime)
	if _, err := p.Find(t.Context(), "byname", "NetworkDriver"); err != nil {
		t.Errorf("the plugin was not retried after the backoff: %v", err)
	}
}

// A failed Join undoes its earlier steps, and the driver's error is returned as a single line.
func TestJoinIsUndone(t *testing.T) {
	endpoint := Endpoint{ID: "e1", MAC: overlay.MAC{2, 0, 0, 0, 0, 1}, Addrs: []netip.Prefix{netip.MustParsePrefix("10.1.0.5/24"), netip.MustParsePrefix("fd00::5/64")}, Namespace: "/run/netns/web"}
	for _, tt := range []struct {
		join      string
		wantErr   string
		wantCalls string
	}{
		{`{"InterfaceName":{"SrcName":"v1","DstPrefix":"eth"},"Gateway":"10.1.0.1","StaticRoutes":[{"Destination":"10.9.0.0/16","RouteType":1,"NextHop":"x"}]}`, "", "CreateEndpoint Join"},
		{`{"Err":"no room\nin the\tbridge"}`, "rejected NetworkDriver.Join: no room in the bridge", "CreateEndpoint Join DeleteEndpoint"},
		{`{}`, "returned no interface", "CreateEndpoint Join Leave DeleteEndpoint"},
		{`{"InterfaceName":{"SrcName":"v1"},"Gateway":"up"}`, "invalid route", "CreateEndpoint Join Leave DeleteEndpoint"},
		{`what`, "invalid response", "CreateEndpoint Join DeleteEndpoint"},
	} {
		p, requests := testRegistry(t, map[string]string{"Plugin.Activate": `{"Implements":["NetworkDriver"]}`, "NetworkDriver.Join": tt.join})
		plugin, err := p.Find(t.Context(), "byname", "NetworkDriver")
		if err != nil {
			t.Fatal(err)
		}
		i, err := plugin.Join(t.Context(), "n1", endpoint)
		if (err == nil) != (tt.wantErr == "") || err != nil && (!strings.Contains(err.Error(), tt.wantErr) || strings.Contains(err.Error(), "\n")) {
			t.Errorf("%s: %v, want %q", tt.join, err, tt.wantErr)
		}
		var methods []string
		for _, a := range requests()[1:] {
			method, _, _ := strings.Cut(strings.TrimPrefix(a, "NetworkDriver."), " ")
			methods = append(methods, method)
		}
		if got := strings.Join(methods, " "); got != tt.wantCalls {
			t.Errorf("%s: got calls %s, want %s", tt.join, got, tt.wantCalls)
		}
		if want := []Route{{Prefix: netip.MustParsePrefix("10.9.0.0/16")}, {netip.MustParsePrefix("0.0.0.0/0"), netip.MustParseAddr("10.1.0.1")}}; err == nil && !slices.Equal(i.Routes, want) {
			t.Errorf("unexpected routes %v", i.Routes)
		}
	}
}

// RequestPool returns a pool with its gateway, or releases the pool on failure.
func TestPluginRequestPool(t *testing.T) {
	for _, tt := range []struct {
		pool, address string
		wantErr       string // "" means success, with gateway 10.1.0.9
		wantCalls     string
	}{
		{`{"PoolID":"p","Pool":"10.1.0.0/24","Data":{"com.docker.network.gateway":"10.1.0.9/24"}}`, "", "", ""},
		{`{"PoolID":"p","Pool":"10.1.0.0/24"}`, `{"Address":"10.1.0.9/24"}`, "", "RequestAddress"},
		{`{"PoolID":"p","Pool":"10.1.0.0/24"}`, `{"Err":"none\nleft"}`, "rejected IpamDriver.RequestAddress: none left", "RequestAddress ReleasePool"},
		{`{"PoolID":"p","Pool":"10.1.0.0/24"}`, `{"Error":"none\nleft"}`, "rejected IpamDriver.RequestAddress: none left", "RequestAddress ReleasePool"},
		{`{"PoolID":"p","Pool":"10.1.0.0/24"}`, `{"Address":"up"}`, "invalid address", "RequestAddress ReleasePool"},
		{`{"PoolID":"p","Pool":"fd00::/64"}`, "", "not a subnet of the requested family", "ReleasePool"},
	} {
		p, requests := testRegistry(t, map[string]string{
			"Plugin.Activate": `{"Implements":["IpamDriver"]}`, "IpamDriver.GetDefaultAddressSpaces": `{"LocalDefaultAddressSpace":"here"}`,
			"IpamDriver.RequestPool": tt.pool, "IpamDriver.RequestAddress": tt.address,
		})
		plugin, err := p.Find(t.Context(), "byname", "IpamDriver")
		if err != nil {
			t.Fatal(err)
		}
		id, s, err := plugin.RequestPool(overlay.Subnet{}, true, map[string]string{"k": "v"})
		if (err == nil) != (tt.wantErr == "") || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s: %v, want %q", tt.pool, err, tt.wantErr)
		}
		if err == nil && (id != "p" || s.Prefix.String() != "10.1.0.0/24" || s.Gateway.String() != "10.1.0.9") {
			t.Errorf("%s: got pool %s, subnet %+v", tt.pool, id, s)
		}
		if want := `IpamDriver.RequestPool {"AddressSpace":"here","Pool":"","SubPool":"","Options":{"k":"v"},"V6":false}`; requests()[3] != want {
			t.Errorf("got request %s, want %s", requests()[3], want)
		}
		var methods []string
		for _, a := range requests()[4:] {
			method, _, _ := strings.Cut(strings.TrimPrefix(a, "IpamDriver."), " ")
			methods = append(methods, method)
		}
		if got := strings.Join(methods, " "); got != tt.wantCalls {
			t.Errorf("%s: got calls %s, want %s", tt.pool, got, tt.wantCalls)
		}
	}
}

// An IPAM driver receives MAC addresses and replayed requests only if it requires them.
func TestIPAMCapabilities(t *testing.T) {
	s := overlay.Subnet{Prefix: netip.MustParsePrefix("10.1.0.0/24"), Gateway: netip.MustParseAddr("10.1.0.1")}
	given := netip.MustParseAddr("10.1.0.7")
	for _, tt := range []struct{ can, mac, replay string }{
		{"", "null", ""},
		{`{"RequiresMACAddress":true,"RequiresRequestReplay":true}`, `{"com.docker.network.endpoint.macaddress":"02:00:00:00:00:01"}`, "GetDefaultAddressSpaces RequestPool RequestAddress RequestAddress"},
	} {
		p, requests := testRegistry(t, map[string]string{
			"Plugin.Activate": `{"Implements":["IpamDriver"]}`, "IpamDriver.GetCapabilities": tt.can,
			"IpamDriver.RequestPool": `{"PoolID":"q","Pool":"10.1.0.0/24"}`, "IpamDriver.RequestAddress": `{"Address":"10.1.0.7/24"}`,
		})
		plugin, err := p.Find(t.Context(), "byname", "IpamDriver")
		if err == nil {
			_, err = plugin.RequestAddress("p", netip.Addr{}, overlay.MAC{2, 0, 0, 0, 0, 1})
		}
		if err != nil {
			t.Fatal(err)
		}
		if request := requests()[2]; !strings.Contains(request, `"Options":`+tt.mac) {
			t.Errorf("%s: got request %s", tt.can, request)
		}
		pool, err := plugin.Replay("p", s, nil, []netip.Addr{given})
		var methods []string
		for _, a := range requests()[3:] {
			method, _, _ := strings.Cut(strings.TrimPrefix(a, "IpamDriver."), " ")
			methods = append(methods, method)
		}
		if got := strings.Join(methods, " "); err != nil || got != tt.replay || (pool == "q") != (tt.replay != "") {
			t.Errorf("%s: Replay made calls %q and returned %s, %v", tt.can, got, pool, err)
		}
	}
}
