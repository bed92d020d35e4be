//go:build linux

package guides

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

const (
	// pebbleAddr is not a private address, which a policy's DNS rule would not open.
	pebbleAddr   = "203.0.113.10"
	pebbleDNSAPI = "api.dns.example"
	pebbleConfig = `{"pebble": {
		"listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000",
		"certificate": "/run/pebble.crt", "privateKey": "/run/pebble.key",
		"httpPort": 80, "tlsPort": 443, "certificateValidityPeriod": 7200}}`
)

// pebbleNames lead to Pebble inside the lab, which has its own DNS server and no route out. The
// examples therefore run unchanged. Caddy retries with the staging name.
var pebbleNames = []string{"acme-v02.api.letsencrypt.org", "acme-staging-v02.api.letsencrypt.org", pebbleDNSAPI}

// pebbleCA is Let's Encrypt's test server, which validates the challenge of every order.
type pebbleCA struct {
	finalized   atomic.Int32 // the number of certificates requested for validated orders
	orders      sync.Map     // the time at which each of them was first requested, by path
	rateLimited atomic.Bool  // refuse new orders
}

// startPebble runs Pebble on h, and makes it the only CA that the hosts trust.
func startPebble(env harness.Env, h *lab.Host) *pebbleCA {
	env.T.Helper()
	testenv.NeedTools(env.T, "pebble", "openssl", "curl")
	env.WriteFile(h, "/run/pebble.json", pebbleConfig)
	env.Sh(h, "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble "+
		"-keyout /run/pebble.key -out /run/pebble.crt -addext subjectAltName=IP:127.0.0.1,DNS:"+strings.Join(pebbleNames, ",DNS:"))
	_, err := h.Start(lab.Command{
		Args: []string{"pebble", "-config", "/run/pebble.json"},
		Env:  []string{"PEBBLE_VA_NOSLEEP=1", "PEBBLE_AUTHZREUSE=0", "PEBBLE_WFE_NONCEREJECT=0"},
	})
	env.Must(err)

	env.AwaitShell(h, "curl -fsS --cacert /run/pebble.crt -o /run/pebble-root.crt https://127.0.0.1:15000/roots/0")
	roots := env.Stdout(h, "cat /run/pebble.crt /run/pebble-root.crt") + "\n"
	env.Sh(h, "ip addr add "+pebbleAddr+" dev lo")
	for _, other := range env.Hosts() {
		env.WriteFile(other, "/etc/ssl/certs/ca-certificates.crt", roots)
		if other != h {
			env.Sh(other, fmt.Sprint("ip route add ", pebbleAddr, " via ", h.Addr()))
		}
	}
	for _, name := range pebbleNames {
		env.Must(env.SetName(name, netip.MustParseAddr(pebbleAddr)))
	}
	return servePebble(env, h)
}

// servePebble serves Pebble's API at Let's Encrypt's URLs, and a DNS provider's API for lego's httpreq.
func servePebble(env harness.Env, h *lab.Host) *pebbleCA {
	cert, err := tls.LoadX509KeyPair(h.Path("/run/pebble.crt"), h.Path("/run/pebble.key"))
	env.Must(err)
	roots := x509.NewCertPool()
	roots.AddCert(cert.Leaf)

	netns := h.Path("/proc/1/ns/net")
	pebble := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "https", Host: "127.0.0.1:14000"})
	pebble.Transport = &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true,
		DialContext: func(_ context.Context, network, addr string) (conn net.Conn, err error) {
			err = lab.InNetNS(netns, func() (err error) {
				conn, err = net.Dial(network, addr)
				return err
			})
			return conn, err
		},
	}

	ca, mux := &pebbleCA{}, http.NewServeMux()
	mux.Handle("/", ca.inFrontOf(pebble))
	mux.HandleFunc(pebbleDNSAPI+"/cleanup", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc(pebbleDNSAPI+"/present", func(w http.ResponseWriter, r *http.Request) {
		var record struct{ FQDN, Value string }
		if err := json.NewDecoder(r.Body).Decode(&record); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		env.AddText(strings.TrimSuffix(record.FQDN, "."), record.Value)
	})

	var listener net.Listener
	env.Must(lab.InNetNS(netns, func() (err error) {
		listener, err = tls.Listen("tcp", pebbleAddr+":443", &tls.Config{Certificates: []tls.Certificate{cert}})
		return err
	}))
	server := &http.Server{Handler: mux}
	go func() { _ = server.Serve(listener) }()
	env.T.Cleanup(func() { server.Close() })
	return ca
}

func (ca *pebbleCA) inFrontOf(pebble http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/directory":
			r.URL.Path = "/dir"
		case strings.HasPrefix(r.URL.Path, "/finalize-order/") && !strings.Contains(r.Host, "staging"):
			if _, isRetry := ca.orders.LoadOrStore(r.URL.Path, time.Now()); !isRetry {
				ca.finalized.Add(1)
			}
		case r.URL.Path == "/order-plz" && ca.rateLimited.Load():
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusTooManyRequests)
			fmt.Fprint(w, `{"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many certificates"}`)
			return
		}

		// A proxy that still reads the request when the response starts cuts that short (https://go.dev/issue/40747).
		body, err := io.ReadAll(r.Body)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		pebble.ServeHTTP(w, r)
	}
}
