package rtnl

import (
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A test cannot make the kernel's allocations fail, so it removes what each failure leaves out.
func TestGatewayRouteAfterIncompleteLinkUp(t *testing.T) {
	testenv.NeedNetworkNamespaces(t)
	testenv.NeedTools(t, "ip")
	for lost, damage := range map[string]string{
		"subnet route": "-6 route del fd00::/64 dev eth0",
		"address":      "-6 addr del fd00::2/64 dev eth0",
	} {
		t.Run(lost, func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			ip := func(line string) {
				t.Helper()
				if out, err := exec.Command("ip", strings.Fields(line)...).CombinedOutput(); err != nil {
					t.Fatalf("ip %s: %v: %s", line, err, out)
				}
			}
			runtime.LockOSThread() // the thread and its namespace end with the subtest
			must(unix.Unshare(unix.CLONE_NEWNET))
			h, err := Open(fmt.Sprintf("/proc/self/task/%d/ns/net", unix.Gettid()), 0)
			must(err)
			defer h.Close()
			w := NewWriter(func(datapath.NS) (*Conn, error) { return h, nil }, nil)
			route := datapath.SetRoute{Route: datapath.Route{
				Link: "eth0", Prefix: netip.MustParsePrefix("::/0"), Via: netip.MustParseAddr("fd00::1"), Metric: 100,
			}}

			ip("link add name eth0 type veth peer name near")
			ip("link set near up")
			must(w.Apply(datapath.SetAddress{Address: datapath.Address{Link: "eth0", Prefix: netip.MustParsePrefix("fd00::2/64")}}))
			before, err := h.staticIPv6("eth0")
			must(err)
			must(h.setUp("eth0"))
			ip(damage)
			if err := w.Apply(route); !errors.Is(err, unix.EHOSTUNREACH) {
				t.Fatalf("without the %s: got %v, want no route to host", lost, err)
			}
			must(h.ensureIPv6(before))
			must(w.Apply(route))
		})
	}
}
