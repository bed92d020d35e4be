package rejectroute

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
)

func TestEachCallerHasItsOwnRoutes(t *testing.T) {
	testenv.NeedNetworkNamespaces(t)
	testenv.NeedTools(t, "ip", "nsenter")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	var ns *os.File
	must(netns.Temporary(func() (err error) {
		ns, err = os.Open("/proc/thread-self/ns/net")
		return err
	}))
	defer ns.Close()
	path := fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), ns.Fd())
	shell := func(script string) string {
		out, err := exec.Command("nsenter", "--net="+path, "sh", "-ec", script).Output()
		must(err)
		return string(out)
	}
	const list = "ip route; ip -6 route"
	before := shell("ip route add blackhole 10.77.0.0/16 metric 100; " + list)

	routes := []Route{
		{Blackhole, netip.MustParsePrefix("10.77.0.0/16"), 100},
		{Unreachable, netip.MustParsePrefix("0.0.0.0/0"), 0},
		{Prohibit, netip.MustParsePrefix("fd77::/64"), 100},
	}
	must(Add(path, routes))
	must(Add(path, routes))
	must(Remove(path, routes))
	for route, want := range map[string]int{"blackhole 10.77.0.0/16": 2, "unreachable default": 1, "prohibit fd77::/64": 1} {
		if got := shell(list); strings.Count(got, route) != want {
			t.Errorf("want %d of %q in:\n%s", want, route, got)
		}
	}

	must(Remove(path, routes))
	must(Remove(path, routes))
	must(Remove(path+"-gone", routes))
	if Add(path, append(routes, Route{Blackhole, netip.MustParsePrefix("10.0.0.1/8"), 1})) == nil {
		t.Error("an invalid route was accepted")
	}
	if got := shell(list); got != before {
		t.Errorf("got routes:\n%swant:\n%s", got, before)
	}
}
