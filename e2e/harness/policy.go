//go:build linux

package harness

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// AuditAll is a policy that reports every connection and denies none.
const AuditAll = "mode = \"audit\"\n"

// ApplyPolicy applies a policy to a network, and waits until the hosts have it in their kernels.
func (env Env) ApplyPolicy(network, text string, hosts ...*lab.Host) {
	env.T.Helper()
	env.Enforce(env.Host(1), network, text, hosts...)
	want := env.Heddle(env.Host(1), "policy", "show", network)
	for _, h := range hosts {
		env.WaitFor(SlowTimeout, h.Name()+" has the policy", func(ctx context.Context) error {
			got, err := env.Do(ctx, h, "policy", "show", network, "--stale")
			if drift := env.Doctor(h).Drift; err == nil && (got != want || len(drift) > 0) {
				err = fmt.Errorf("it has %q, with the differences %v", got, drift)
			}
			return err
		})
	}
}

// The addresses of the sites that StartSites serves.
var (
	APISite     = netip.MustParseAddr("203.0.113.7")
	APISite6    = netip.MustParseAddr("2001:db8::7")
	CDNSite     = netip.MustParseAddr("203.0.113.8")
	PrivateSite = netip.MustParseAddr("192.168.78.9")
)

// StartSites makes a host outside the cluster the DNS server of the other hosts, and the server of
// the sites on port 80.
func (env Env) StartSites(outside *lab.Host, hosts ...*lab.Host) {
	env.T.Helper()
	testenv.NeedTools(env.T, "dnsmasq")
	env.Sh(outside, fmt.Sprintf("for a in %s %s %s %s; do ip addr add $a dev lo; done", APISite, APISite6, CDNSite, PrivateSite))
	env.StartServer(outside, probe.Args("answer", "-name", "site", "-port", "80"))
	server, err := outside.Start(lab.Command{Args: []string{
		"dnsmasq", "-k", "--pid-file", "--no-resolv", "--no-hosts", "--local=/#/", "--local-ttl=3600",
		fmt.Sprintf("--host-record=api.example.test,%s,%s", APISite, APISite6), "--host-record=edge.cdn.test," + CDNSite.String(),
		"--host-record=other.test," + CDNSite.String(), "--cname=www.example.test,edge.cdn.test",
		"--host-record=nas.example.test," + PrivateSite.String(),
	}})
	env.Must(err)
	env.T.Cleanup(func() { _ = server.Kill() })
	for _, h := range hosts {
		env.Sh(h, fmt.Sprintf("set -e; ip route add 203.0.113.0/24 via %s; ip route add %s via %[1]s; ip route add %[3]s via %[4]s",
			outside.Addr(), PrivateSite, APISite6, outside.Addr6()))
		env.WriteFile(h, "/etc/resolv.conf", fmt.Sprintf("nameserver %s\n", outside.Addr()))
		env.AwaitOutput(h, "NOERROR", probe.Args("ask", "-wait", "1s", "api.example.test")...)
	}
}

// PolicyFile writes a policy to a host, and returns its path.
func (env Env) PolicyFile(h *lab.Host, text string) string {
	env.T.Helper()
	env.WriteFile(h, "/run/policy.toml", text)
	return "/run/policy.toml"
}

// Greeting returns the command with which a workload sends one request to port 80.
func Greeting(workload string, to netip.Addr, flags ...string) []string {
	flags = slices.Concat([]string{"-n", "1", "-timeout", "500ms"}, flags, []string{netip.AddrPortFrom(to, 80).String()})
	return InNetns(workload, probe.Args("greet", flags...))
}

// AwaitFlow repeats a command on h until the manager lists a flow, as "VERDICT FROM TO PORT/PROTO".
func (env Env) AwaitFlow(network, want string, h *lab.Host, command []string, flags ...string) {
	env.T.Helper()
	env.Must(Eventually(env.T.Context(), SlowTimeout, func(ctx context.Context) error {
		_ = h.Run(ctx, command...)
		const format = `{{.Verdict}} {{or .From.Name .From.Kind}} {{or .To.Name (join .To.Names ",") .To.Kind}} {{.Port}}/{{.Proto}}`
		out, err := env.Do(ctx, env.Host(1), append([]string{"flows", network, "--format", format}, flags...)...)
		if !slices.Contains(strings.Split(out, "\n"), want) {
			return fmt.Errorf("flow %q is not listed (%v):\n%s", want, err, out)
		}
		return nil
	}))
}

// ApplyRestrictions applies an enforced policy to a network.
func (env Env) ApplyRestrictions(manager *lab.Host, network, text string) {
	env.T.Helper()
	env.WriteFile(manager, "/run/policy.toml", "mode = \"enforce\"\n"+text)
	env.Heddle(manager, "policy", "apply", network, "/run/policy.toml")
}

// TagFormat prints an endpoint as NAME[TAG][TAG].
const TagFormat = "{{.Name}}{{range .Tags}}[{{.}}]{{end}}"

// WaitForCachedPolicy waits until the host has the policy, in the form that `policy show` prints.
func (env Env) WaitForCachedPolicy(h *lab.Host, network, want string) {
	env.T.Helper()
	env.WaitFor(SlowTimeout, h.Name()+" has the policy of "+network, func(ctx context.Context) error {
		got, err := env.Do(ctx, h, "policy", "show", network, "--stale")
		if err == nil && strings.TrimSpace(got) != strings.TrimSpace(want) {
			err = fmt.Errorf("got %.300q", got)
		}
		return err
	})
}

// Enforce applies a policy on h, and waits until the given hosts have installed one.
func (env Env) Enforce(h *lab.Host, network, text string, hosts ...*lab.Host) {
	env.T.Helper()
	file := "/run/" + network + ".toml"
	if err := os.WriteFile(h.Path(file), []byte(text), 0o600); err != nil {
		env.T.Fatal(err)
	}
	defer os.Remove(h.Path(file))
	env.Heddle(h, "policy", "apply", network, file)
	var rows []cluster.Network
	env.HeddleJSON(h, &rows, "network", "inspect", network)
	for _, h := range hosts {
		env.WaitFor(SlowTimeout, h.Name()+" installs the policy", func(ctx context.Context) error {
			return h.Run(ctx, InNetns(rows[0].Namespace, []string{"nft", "list", "chain", "bridge", "heddle-policy", "prerouting"})...)
		})
	}
}
