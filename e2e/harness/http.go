//go:build linux

package harness

import (
	"context"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// Serve runs a web server in a host's own namespace.
func (env Env) Serve(h *lab.Host) {
	env.T.Helper()
	env.StartServer(h, probe.Args("serve", "-text", "from outside"))
}

// ServeIn runs a web server in a workload.
func (env Env) ServeIn(h *lab.Host, workload string) {
	env.T.Helper()
	env.StartServer(h, InNetns(workload, probe.Args("serve", "-text", "from "+workload)))
}

// StartServer runs a server on a host, and waits until it is ready.
func (env Env) StartServer(h *lab.Host, args []string) {
	env.T.Helper()
	r, out, err := os.Pipe()
	if err != nil {
		env.T.Fatal(err)
	}
	defer r.Close()
	p, err := h.Start(lab.Command{Args: args, Stdout: out})
	out.Close()
	if err != nil {
		env.T.Fatal(err)
	}
	env.T.Cleanup(func() { p.Kill() })
	if _, err := r.Read(make([]byte, 80)); err != nil {
		env.T.Fatal("the server did not start:", err)
	}
}

// Fetch sends an HTTP request from a workload to host and returns the response.
func (env Env) Fetch(h *lab.Host, workload, host string) (string, error) {
	env.T.Helper()
	return h.Output(env.T.Context(), InNetns(workload, probe.Args("fetch", "-timeout", "1s", "http://"+host+"/"))...)
}

// StartEgressCluster returns a two-node cluster on a dual-stack underlay. The first host runs a web
// server.
func StartEgressCluster(t *testing.T) (env Env, a, server *lab.Host) {
	t.Helper()
	env = StartHosts(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{IPv6: true}})
	server, a = env.Host(1), env.Host(2)
	env.Heddle(server, "init", "--advertise-addr", server.Addr().String())
	env.Heddle(a, "join", server.Addr().String(), "--token", env.Heddle(server, "token", "create", "worker", "-q"))
	env.Serve(server)
	return env, a, server
}

// BothFamilies returns a port of a host at its IPv4 and IPv6 addresses.
func BothFamilies(h *lab.Host, port uint16) []string {
	return []string{netip.AddrPortFrom(h.Addr(), port).String(), netip.AddrPortFrom(h.Addr6(), port).String()}
}

// AwaitHTTP waits until each address answers a workload, or the host if workload is empty.
func (env Env) AwaitHTTP(h *lab.Host, workload string, addresses ...string) {
	env.T.Helper()
	for _, at := range addresses {
		env.WaitFor(time.Minute, "a response from "+at, func(context.Context) error {
			_, err := env.HTTPGet(h, workload, at)
			return err
		})
		if env.T.Failed() {
			env.T.FailNow()
		}
	}
}

// CheckHTTPBlocked fails the test if any of the addresses answers.
func (env Env) CheckHTTPBlocked(h *lab.Host, workload string, addresses ...string) {
	env.T.Helper()
	for _, at := range addresses {
		if body, err := env.HTTPGet(h, workload, at); err == nil {
			env.T.Errorf("%s should be blocked, but responded %q", at, body)
		}
	}
}

// HTTPGet fetches a page from a workload, or from the host if workload is empty.
func (env Env) HTTPGet(h *lab.Host, workload, at string) (string, error) {
	args := probe.Args("fetch", "-timeout", "1s", "http://"+at+"/")
	if workload != "" {
		args = InNetns(workload, args)
	}
	output, err := h.Output(env.T.Context(), args...)
	return strings.TrimSpace(output), err
}

// CheckHTTPResponse fails the test unless the page is served by the workload named by. If source is
// not empty, the server must see it as the source IP.
func (env Env) CheckHTTPResponse(h *lab.Host, workload, at, by, source string) {
	env.T.Helper()
	if output, err := env.HTTPGet(h, workload, at); err != nil || !strings.HasPrefix(output, "from "+by+", ") || source != "" && !strings.HasSuffix(output, " asked by "+source) {
		env.T.Errorf("GET http://%s from %s%s = %q, %v; want server %s and source IP %s", at, h.Name(), workload, output, err, by, source)
	}
}
