package nft

import (
	"fmt"
	"net/netip"
	"os/exec"
	"syscall"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Recent kernels refuse rules that rewrite headers in a container with its own user namespace.
func TestMovesInUserNamespace(t *testing.T) {
	testenv.NeedRoot(t)
	container := exec.CommandContext(t.Context(), "sleep", "infinity")
	container.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET}
	mustDo(t, container.Start())
	t.Cleanup(func() { _ = container.Wait() }) // the context has killed it

	tables := NewTables(netns.Resolver{})
	defer tables.Close()
	ns := datapath.NS{Path: fmt.Sprintf("/proc/%d/ns/net", container.Process.Pid)}
	at := func(host int, port uint16) netip.AddrPort { return netip.AddrPortFrom(testAddr(false, 2, host), port) }
	_, err := tables.SetMoves(ns, datapath.Moves{{From: at(1, 40000), To: at(2, 80)}: at(3, 80)}, nil)
	mustDo(t, err)
	if !tables.HasMoves(ns) {
		t.Error("the namespace has no rules")
	}
}
