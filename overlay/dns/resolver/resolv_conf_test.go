//go:build linux

package resolver

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// tableOf returns a table with the workloads in heddle's own namespaces, in a dual-stack network.
func tableOf(workloads ...string) *zone.Table {
	in := zone.Input{Networks: []zone.Network{{Network: overlay.Network{
		ID: "b0",
		NetworkSpec: overlay.NetworkSpec{Name: "blue", Subnets: []overlay.Subnet{
			{Prefix: netip.MustParsePrefix("fd00::/64"), Gateway: netip.MustParseAddr("fd00::1")},
			{
				Prefix:  netip.MustParsePrefix("10.1.0.0/24"),
				Gateway: netip.MustParseAddr("10.1.0.1"),
			},
			{
				Prefix:  netip.MustParsePrefix("10.2.0.0/24"),
				Gateway: netip.MustParseAddr("10.2.0.1"),
			},
		}},
	}}}}
	for i, w := range workloads {
		in.Local = append(in.Local, zone.Endpoint{
			ID: overlay.EndpointID(w), Network: "b0", Workload: w,
			IPs: []netip.Addr{netip.AddrFrom4([4]byte{10, 1, 0, byte(i + 2)})}, ManagedNS: w,
			Namespace: datapath.NS{Path: w},
		})
	}
	in.Local = append(in.Local, zone.Endpoint{
		ID: "external", Network: "b0", Workload: "external",
		IPs: []netip.Addr{netip.MustParseAddr("10.1.0.99")}, Namespace: datapath.NS{Path: "external"},
	})
	return (*zone.Table)(nil).Next(in)
}

func TestResolvFiles(t *testing.T) {
	dir := t.TempDir()
	file := func(name string) string {
		b, _ := os.ReadFile(filepath.Join(dir, name, "resolv.conf"))
		return string(b)
	}
	if err := os.MkdirAll(filepath.Join(dir, "other"), 0o755); err != nil {
		t.Fatal(err)
	}
	foreign := filepath.Join(dir, "other", "resolv.conf")
	if err := os.WriteFile(foreign, []byte("nameserver 192.0.2.1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	write := func(r *resolvFiles, workloads ...string) {
		t.Helper()
		if err := r.write(tableOf(workloads...), []string{"corp.example"}); err != nil {
			t.Fatal(err)
		}
	}
	first := &resolvFiles{dir: dir}
	write(first, "web", "other", "old")
	want := "# by heddle for workload web; it changes with its networks\nsearch heddle.internal corp.example\nnameserver 10.1.0.1\nnameserver fd00::1\n"
	if got := file("web"); got != want {
		t.Errorf("web has %q, want %q", got, want)
	}
	if got := file("other"); got != "nameserver 192.0.2.1\n" {
		t.Errorf("a foreign file was changed to %q", got)
	}
	if file("external") != "" {
		t.Error("a file was written for a namespace that heddle did not create")
	}
	open, err := os.Open(filepath.Join(dir, "web", "resolv.conf"))
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	if err := os.WriteFile(open.Name(), []byte(resolvHeader+"web, of another network\n"),
		0o600); err != nil {
		t.Fatal(err)
	}
	next := &resolvFiles{dir: dir} // after a restart
	write(next, "web")
	b := make([]byte, 1000)
	if n, _ := open.ReadAt(b, 0); string(b[:n]) != want {
		t.Errorf("an open descriptor reads %q", b[:n])
	}
	if _, err := os.Stat(filepath.Join(dir, "old")); !os.IsNotExist(err) {
		t.Errorf("a previous daemon's file was not removed: %v", err)
	}
	write(next)
	if _, err := os.Stat(filepath.Join(dir, "web")); !os.IsNotExist(err) {
		t.Errorf("the file was not removed: %v", err)
	}
	if got := file("other"); got == "" {
		t.Error("a foreign file was removed")
	}
	separate := &resolvFiles{dir: filepath.Join(dir, "netns")}
	write(separate, "web")
	write(separate)
	if _, err := os.Stat(separate.dir); !os.IsNotExist(err) {
		t.Errorf("the directory was not removed: %v", err)
	}
}

// The host's search domains follow heddle's, within the limits of all stub resolvers.
func TestSearchLine(t *testing.T) {
	long := strings.Repeat("a", 60) + ".example"
	for _, tt := range []struct {
		host []string
		want string
	}{
		{nil, "search heddle.internal"},
		{
			[]string{"corp.example", "Heddle.Internal", "CORP.example", "lan"},
			"search heddle.internal corp.example lan",
		},
		{[]string{"a", "b", "c", "d", "e", "f"}, "search heddle.internal a b c d e"},
		{
			[]string{long, "b" + long, "c" + long, "d", "e"},
			"search heddle.internal " + long + " b" + long + " c" + long + " d e",
		},
		{
			[]string{long, "b" + long, "c" + long, "d" + long, "e"},
			"search heddle.internal " + long + " b" + long + " c" + long,
		},
	} {
		if got := searchLine(tt.host); got != tt.want || len(got) >= maxSearchLine {
			t.Errorf("searchLine(%q) = %q, want %q", tt.host, got, tt.want)
		}
	}
}

func TestInternalWorkloadOmitsHostSearchDomains(t *testing.T) {
	in := zone.Input{
		Networks: []zone.Network{
			{
				Network: overlay.Network{
					ID: "c0", NetworkSpec: overlay.NetworkSpec{Name: "private", Internal: true},
				},
			},
		},
		Local: []zone.Endpoint{
			{
				ID: "1", Network: "c0", Workload: "isolated",
				IPs: []netip.Addr{netip.MustParseAddr("10.3.0.2")}, ManagedNS: "isolated",
			},
		},
	}
	for _, a := range (*zone.Table)(nil).Next(in).Clients() {
		if got := resolvText(a, []string{"corp.example"}); strings.Contains(got, "corp") {
			t.Errorf("resolv.conf has the host's search domain: %q", got)
		}
	}
}
