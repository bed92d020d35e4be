//go:build linux

package diagnostics

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// The metrics and doctor show the tables that monitoring of the host alone would miss.
func TestFullTablesAreReported(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Spare: 1})
	h, server := env.Host(1), env.Host(2)
	env.Sh(h, "heddle network create blue && heddle service create api --network blue --port 80")
	env.Attach(h, "web", "blue", "--service", "api")
	env.Attach(h, "db", "blue", "--service", "api")
	checkMetric := func(series string, want float64) {
		t.Helper()
		if got := env.Metrics(h)[series]; got != want {
			t.Errorf("%s is %v, want %v", series, got, want)
		}
	}
	checkMetric(`heddle_bpf_map_entries{map="service_clients"}`, 2)
	checkMetric(`heddle_bpf_map_entries{map="service_backends"}`, 3) // the address itself takes one
	if limit := env.Metrics(h)[`heddle_neighbor_entries_limit{family="ipv4"}`]; limit == 0 {
		t.Error("the neighbor table has no limit")
	}

	// With a single source port, NAT fails for every flow but the first.
	const flows = 21
	env.Sh(h, "nft 'table ip scarce { chain c { type nat hook postrouting priority 0; udp dport 9 masquerade to :999; }; }'")
	for i := range uint16(flows) {
		conn, err := harness.ConnSpec{
			NS: harness.NetnsPath(h, "web"), Proto: "udp",
			From: netip.AddrPortFrom(netip.IPv4Unspecified(), 2000+i), To: netip.AddrPortFrom(server.Addr(), 9),
		}.Dial()
		env.Must(err)
		_, err = conn.Write([]byte("?"))
		env.Must(err)
		conn.Close()
	}
	env.AwaitFinding(h, "NAT", "warning", "this host dropped")
	if failed := env.Metrics(h)[`heddle_nat_failed_packets_total{netns="host"}`]; failed < 10 || failed >= flows {
		t.Errorf("NAT failed for %v of %d flows", failed, flows)
	}
	env.Sh(h, "nft delete table ip scarce")

	free, err := h.FillConntrack("/run/netns/web")
	env.Must(err)
	defer func() { env.Must(free()) }()
	finding := env.MustFind(env.Doctor(h), "conntrack", "problem", "workload web in namespace web")
	all := env.Metrics(h)
	limit := all["heddle_conntrack_entries_limit"]
	if got := all[`heddle_conntrack_entries{netns="workloads"}`]; got < limit*0.99 || !strings.HasSuffix(finding.Mend, fmt.Sprint(2*int(limit))) {
		t.Errorf("the table has %v of %v entries, and the fix is %q", got, limit, finding.Mend)
	}
}

// Each way of publishing a port says that IPv6 clients cannot connect, and the remedy works.
func TestIPv4OnlyPortsGetNote(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Spare: 1})
	h, client := env.Host(1), env.Host(2)
	expectNote := func(want bool, command string) {
		t.Helper()
		out := env.Stdout(h, "heddle "+command+" 2>&1")
		if strings.Contains(out, "has no IPv6 subnet") != want {
			t.Errorf("heddle %s: want a note: %t; got:\n%s", command, want, out)
		}
	}

	env.MarkModified(h)
	env.MarkModified(client)
	env.Sh(h, "heddle network create blue && ip addr add fd00:1::1/64 dev eth0 nodad")
	expectNote(false, "service create api --network blue -p 8080:80")
	env.Sh(h, "ip addr add 2001:db8::1/64 dev eth0 nodad")
	env.Sh(client, "ip addr add 2001:db8::2/64 dev eth0 nodad")

	env.WriteFile(h, "/run/new.toml", "[[network]]\nname = 'new'\n[[service]]\nname = 'new'\nnetwork = 'new'\npublish = ['8086:80']\n")
	expectNote(true, "doctor -v")
	expectNote(true, "service create shop --network blue -p 8081:80")
	expectNote(true, "service update shop --publish-add 8082:80")
	expectNote(true, "attach web --network blue --service api -p 8083:80")
	expectNote(true, "apply /run/new.toml")
	expectNote(false, "service create quiet --network blue -p 8084:80 --quiet")
	expectNote(false, "attach db --network blue -p 0.0.0.0:8085:80")
	expectNote(false, "service update shop --port-add 81")

	env.Sh(h, "heddle network update blue --subnet fd00:2::/64 && heddle detach web")
	expectNote(false, "attach web --network blue --service api -p 8083:80")
	env.ServeIn(h, "web")
	env.AwaitHTTP(client, "", "[2001:db8::1]:8080", "[2001:db8::1]:8083")
}
