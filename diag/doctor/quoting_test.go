//go:build linux

package doctor

import (
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/diag/judge"
	"github.com/heddle-net/heddle/overlay"
)

// Other programs name the host's interfaces, chains, files and namespaces.
func TestForeignNamesStayTextInFixes(t *testing.T) {
	const name = "a;b'$(c)`d`*"
	const echoPrograms = `for p in ip nft nsenter ethtool sysctl truncate df findmnt; do eval "$p() { printf '%s\n' \"\$@\"; }"; done; `
	subnet := netip.MustParsePrefix("10.61.0.0/24")
	network := &overlay.Network{NetworkSpec: overlay.NetworkSpec{Driver: overlay.DriverOverlay, Subnets: []overlay.Subnet{{Prefix: subnet}}}}
	overlap := judge.RouteOverlaps(network, []judge.Route{{Prefix: subnet, Link: name}})[0]
	fixes := []string{strings.Split(overlap.Remedy, "`")[1], Enter("/tmp/"+name) + "true", Enter("/run/netns/"+name) + "true"}

	for _, fault := range []func(*Readings){
		func(r *Readings) { r.Host.NoInodes = true },
		func(r *Readings) { r.Host.DiskErr = "read-only" },
		func(r *Readings) { r.Host.Free = 0 },
		func(r *Readings) { r.Host.Free, r.Host.LargestLog = 0, LargeFile{name, 3 << 30} },
		func(r *Readings) { r.Kernel.Parents[name] = "down" },
		func(r *Readings) { r.Cluster.Link.MTU = 500 },
		func(r *Readings) { r.Cluster.Peers[0].PassedSizes = []int{1400} },
		func(r *Readings) { r.Cluster.Link.Offloads["tx-udp_tnl-segmentation"] = Offload{} },
		func(r *Readings) { r.Cluster.Uplinks[0] = ReturnPath{Strict: true, In: name, Out: "eth1"} },
		func(r *Readings) { r.Workloads.Overlaps = []Overlap{{Addr: subnet, Link: name, HostWorkload: "me"}} },
		func(r *Readings) { r.Workloads.DuplicateAddresses = []DuplicateAddress{{Addr: subnet, Link: name}} },
		func(r *Readings) {
			r.Workloads.Unresponsive = []UnresponsiveWorkload{{Firewall: []RefusingChain{{Chain: "ip filter " + name}}, Subnets: []netip.Prefix{subnet}}}
		},
	} {
		r := healthy()
		r.Host.DataDir, r.Cluster.Link.Name = name, name
		fault(&r)
		fixes = append(fixes, Findings(r)[0].Mend)
	}

	for i, fix := range fixes {
		cmd := exec.Command("/bin/sh", "-c", echoPrograms+fix)
		cmd.Dir, cmd.Env = t.TempDir(), []string{"PATH=/nonexistent"}
		if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), name) {
			t.Errorf("fix %d, %s: its program got %q (%v), want the name %s", i, fix, out, err, name)
		}
	}
}
