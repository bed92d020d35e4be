//go:build linux

package guides

import (
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// knotConfig lets the key heddle change only the addresses of two names.
const knotConfig = `server:
  rundir: /run/knot
  listen: %s@53
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
database:
  storage: /run/knot
key:
  - id: heddle
    algorithm: hmac-sha256
    secret: ` + hookSecret + `
acl:
  - id: hook
    key: heddle
    action: update
    update-type: [A, AAAA]
    update-owner: name
    update-owner-match: equal
    update-owner-name: [shop.example.com., www.example.com.]
zone:
  - domain: example.com
    file: /run/knot/zone
    acl: hook
`

const exampleZone = `$ORIGIN example.com.
$TTL 60
@ SOA ns1 hostmaster 1 3600 600 86400 60
@ NS ns1
ns1 A %s
www CNAME shop
shop TXT "kept"
`

// nameServer is Knot DNS, as the primary server of example.com.
type nameServer struct {
	env  harness.Env
	host *lab.Host
}

// startNameServer gives the site's name an A record for each of hosts.
func startNameServer(env harness.Env, h *lab.Host, hosts ...*lab.Host) nameServer {
	env.T.Helper()
	testenv.NeedTools(env.T, "knotd", "dig", "nsupdate")
	zone := fmt.Sprintf(exampleZone, h.Addr())
	for _, site := range hosts {
		zone += fmt.Sprintf("shop A %s\n", site.Addr())
	}
	env.Sh(h, "mkdir /run/knot")
	env.WriteFile(h, "/run/knot/zone", zone)
	env.WriteFile(h, "/run/knot/knot.conf", fmt.Sprintf(knotConfig, h.Addr()))
	_, err := h.Start(lab.Command{Args: []string{"knotd", "-c", "/run/knot/knot.conf"}})
	env.Must(err)
	env.AwaitShell(h, fmt.Sprintf("dig +tcp +short @%s example.com SOA | grep hostmaster", h.Addr()))
	return nameServer{env, h}
}

// query returns the sorted answers to dig's queries, separated by spaces.
func (s nameServer) query(queries string) string {
	s.env.T.Helper()
	return strings.Join(strings.Fields(s.env.Stdout(s.host, fmt.Sprintf("dig +short @%s %s | LC_ALL=C sort", s.host.Addr(), queries))), " ")
}

func TestNsupdateHook(t *testing.T) {
	harness.Parallel(t)
	env := startHookHost(t, "nsupdate")
	server := startNameServer(env.Env, env.host, env.host)
	settings := fmt.Sprintf("SERVER=%s ZONE=example.com RECORD=%s KEY='hmac-sha256:heddle %s'", env.host.Addr(), httpsName, hookSecret)
	check := func(values, wantError, wantAddrs string) {
		t.Helper()
		env.runHook(values, wantError)
		if got, want := server.query(fmt.Sprintf("%s A %[1]s AAAA %[1]s TXT", httpsName)), `"kept" `+wantAddrs; got != want {
			t.Errorf("after %q, the name has %s, want %s", values, got, want)
		}
	}

	env.configure(settings)
	const dualStack = "192.0.2.1 192.0.2.2 2001:db8::1 2001:db8::3"
	check("192.0.2.1,2001:db8::1 192.0.2.2 2001:DB8:0::3", "", dualStack)
	soa := server.query("example.com SOA")
	if !strings.Contains(soa, " 2 3600 ") {
		t.Errorf("the SOA record is %q; want one change, and thus serial 2", soa)
	}
	check("192.0.2.1,2001:db8::1 192.0.2.2 192.0.2.2 2001:DB8:0::3", "", dualStack)
	if now := server.query("example.com SOA"); now != soa {
		t.Errorf("a repetition changed the SOA record from %q to %q", soa, now)
	}
	check("192.0.2.2", "", "192.0.2.2")

	check("192.0.2.256 192.0.2.3,2001:::1 n4", "invalid record: shop.example.com 60 A n4", "192.0.2.3")
	for _, values := range []string{"n1", ",", ""} {
		check(values, "no valid address", "192.0.2.3")
	}

	for setting, wantError := range map[string]string{
		"KEY='hmac-sha256:heddle d3Jvbmc='": "BADSIG",
		"KEY=" + hookSecret:                 "key",
		"KEY=":                              "KEY",
		"RECORD=ns1.example.com":            "NOTAUTH",
		"RECORD=www.example.com":            "YXRRSET",
		"ZONE=example.org":                  "update failed",
		"SERVER='127.0.0.1 5353'":           "127.0.0.1#5353 failed",
	} {
		env.configure(settings, setting)
		check("192.0.2.4", wantError, "192.0.2.3")
	}
}
