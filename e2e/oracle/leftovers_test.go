//go:build linux

package oracle

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

func TestMain(m *testing.M) {
	lab.Main()
	os.Exit(m.Run())
}

func TestLeftoversAreOnlyTheHosts(t *testing.T) {
	testenv.NeedRoot(t)
	testenv.NeedTools(t, "ip", "nft")

	// The test changes the machine, so it runs again with a /run and an /etc of its own.
	const isolated = "HEDDLE_TEST_ISOLATED"
	if os.Getenv(isolated) == "" {
		const script = `mount -t tmpfs tmpfs /run; cp -a /etc /run; mount --bind /run/etc /etc; exec "$@"`
		cmd := exec.CommandContext(t.Context(), "sh", "-ec", script, "sh", os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), isolated+"=1")
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}

	onMachine := func(script string) {
		if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
	}
	onMachine("ip netns add old; touch /etc/old /etc/needed")
	l, err := lab.New(t.Context(), t.Name(), lab.Config{Hosts: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	list := func() map[string]int {
		items, err := Inventory(t.Context(), l.Host(1))
		if err != nil {
			t.Fatal(err)
		}
		return items
	}
	before := list()

	onMachine("ip netns del old; ip netns add new; mv /etc/old /etc/new")
	if got := Leftovers(before, list()); len(got) > 0 {
		t.Errorf("changes to the machine count as leftovers: %q", got)
	}

	if err := l.Host(1).Run(t.Context(), "sh", "-ec", "ip netns add own; touch /etc/own; rm /etc/needed"); err != nil {
		t.Fatal(err)
	}
	got := Leftovers(before, list())
	for _, want := range []string{"mount nsfs /run/netns/own", "file /run/netns/own", "file /etc/own", "file deleted /etc/needed"} {
		if !slices.ContainsFunc(got, func(line string) bool { return strings.HasPrefix(line, "left: "+want) }) {
			t.Errorf("the leftovers lack %q: %q", want, got)
		}
	}
}
