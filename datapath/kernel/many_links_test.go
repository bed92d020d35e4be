package kernel

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// The record of where heddle enabled forwarding holds any number of links, whatever their names.
func TestEgressWithManyLinks(t *testing.T) {
	odd := []string{"a,b", "a", "ünï\u2003code", "guards", "true", "x=1", "star*", `q"uote`, "fifteen-letters"}
	var vlans []string
	for i := range 300 {
		vlans = append(vlans, fmt.Sprint("enp3s0f0.", 100+i))
	}

	for name, links := range map[string][]string{"13 VLANs": vlans[:13], "300 VLANs": vlans, "odd names": odd} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t)
			path := hostPath(h)
			var batch strings.Builder
			for i, link := range links {
				fmt.Fprintf(&batch, "link add name %s type bridge\naddr add 10.%d.%d.1/24 dev %[1]s\n", link, 100+i/256, i%256)
			}
			fmt.Fprintf(&batch, "addr add 2001:db8::1/64 dev %s nodad\n", links[0])
			file := filepath.Join(t.TempDir(), "links")
			must(t, os.WriteFile(file, []byte(batch.String()), 0o600))
			ip(t, path, "-batch", file)

			var before []sysctl.Setting
			for _, link := range links {
				before = append(before, acceptRA(link, raAlways), sysctl.Setting("net/ipv4/conf/"+link+"/forwarding=0"))
			}
			mustInNetns(t, path, func() error { return sysctl.Write(before) })

			e := datapathtest.Overlay{ID: "n1"}.WithEgress().Egress
			must(t, h.egress.set(e))
			if got, err := h.egress.read(e); err != nil || got != e {
				t.Errorf("egress is not as desired: %+v, %v", got, err)
			}
			want := slices.Sorted(slices.Values(links))
			if g, err := h.ForwardingGuards(); err != nil || !slices.Equal(g.Links, want) || !slices.Equal(g.RA, want) {
				t.Errorf("got guards %+v, %v; want %q", g, err, want)
			}

			must(t, h.egress.del())
			mustInNetns(t, path, func() error {
				for _, s := range before {
					if !s.IsSet() {
						t.Errorf("%s was not restored", s)
					}
				}
				return nil
			})
		})
	}
}

// nft(8) can print the objects that heddle encodes itself, and load the result.
func TestEgressObjectsAreListed(t *testing.T) {
	h := newHost(t)
	path := hostPath(h)
	ip(t, path, "link", "add", "lan", "type", "bridge")
	ip(t, path, "addr", "add", "10.1.0.1/24", "dev", "lan")
	must(t, h.egress.set(datapathtest.Overlay{ID: "n1"}.WithEgress().Egress))

	if got := run(t, path, "nft", "list", "set", "inet", "heddle-egress", "guarded-links"); !strings.Contains(got, `"lan"`) {
		t.Errorf("nft does not list the link:\n%s", got)
	}
	run(t, path, "sh", "-ec", `saved=$(nft list table inet heddle-timeouts); nft flush ruleset; echo "$saved" | nft -f -`)
}
