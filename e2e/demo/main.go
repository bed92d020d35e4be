//go:build linux

// Command demo shows heddle on one machine. It runs real commands on three hosts in namespaces, checks
// their results, and cleans up after itself. It requires iproute2 and the heddle binary, but not root.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// tools are the probes that the hosts have in their PATH, so that the demo needs no curl or web server.
var tools = []string{"fetch", "serve"}

func main() {
	if name := filepath.Base(os.Args[0]); slices.Contains(tools, name) {
		os.Args = probe.Args(name, os.Args[1:]...)
	}
	lab.Main()
	probe.Main()
	shell := flag.Bool("shell", false, "keep the cluster, and open a shell on one of its hosts")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, unix.SIGTERM, unix.SIGHUP, unix.SIGPIPE)
	defer stop()
	err := run(ctx, *shell)
	if errors.Is(err, errNoNamespaces) && os.Getenv(remedyVariable) == "" {
		err = rerunInUserNamespace(ctx)
		if _, hasReported := errors.AsType[*exec.ExitError](err); hasReported {
			os.Exit(1)
		}
	}

	switch {
	case err == nil:
		return
	case ctx.Err() != nil:
		fmt.Fprintln(os.Stderr, "demo: interrupted")
	case errors.Is(err, errNoNamespaces):
		fmt.Fprintf(os.Stderr, "demo: %v\n%s\n", err, remedy())
	default:
		fmt.Fprintln(os.Stderr, "demo:", err)
	}
	os.Exit(1)
}

func run(ctx context.Context, shell bool) (err error) {
	dir, err := os.MkdirTemp("", "heddle-demo-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := installTools(dir); err != nil {
		return err
	}
	os.Setenv("PATH", os.Getenv("PATH")+":"+lab.SystemPath) // an ordinary user's may lack ip
	supportsPolicies, err := preflight(ctx, dir)
	if err != nil {
		return err
	}

	// On one busy disk, the three managers' fsyncs would stall together, and Raft would time out.
	c, err := cluster.NewHosts(ctx, "demo", cluster.Config{Managers: 3, Lab: lab.Config{Dir: dir, Bin: dir, InMemory: true}})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	fmt.Println("Three hosts run in namespaces on this machine. Their workloads are network namespaces instead of containers.")
	if testenv.InUserNamespace() {
		fmt.Println("A user namespace allows no eBPF, so this leaves out the fast path and socket-level load balancing.")
	}
	if !supportsPolicies {
		fmt.Println("This kernel lacks nftables for bridges (CONFIG_NF_TABLES_BRIDGE), so this leaves out the network policy and its trace.")
	}
	if err := tellStory(ctx, c, supportsPolicies); err != nil {
		return err
	}
	if shell {
		return explore(ctx, c, dir, supportsPolicies)
	}
	fmt.Println("\nEvery result was as expected. To explore this cluster and its dashboard, run `make demo-shell`.")
	return nil
}

// installTools links heddle and the tools into dir.
func installTools(dir string) error {
	bin, err := cluster.Bin()
	if err != nil {
		return err
	}
	heddle, err := filepath.Abs(filepath.Join(bin, "heddle"))
	self, selfErr := os.Executable()
	if err := errors.Join(err, selfErr); err != nil {
		return err
	}

	for _, name := range tools {
		if err := os.Symlink(self, filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return os.Symlink(heddle, filepath.Join(dir, "heddle"))
}
