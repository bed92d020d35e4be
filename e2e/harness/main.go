//go:build linux

// Package harness contains the helpers that the packages in e2e/scenarios share. A scenario runs
// heddle on simulated hosts and drives it through its CLI, so it requires root and the built binary
// (make build).
//
// Most scenarios call [Parallel], get an [Env] from [StartCluster] or [SharedCluster], and run
// commands with [Env.Heddle] and [Env.Sh]. When one ends, the harness checks the hosts' kernel
// state and the isolation of networks, and looks for leftovers.
//
// Relative paths start from a scenario's package. A helper that only one package uses belongs there.
package harness

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

var packages = flag.Int("packages", 1, "how many packages of scenarios go test starts at once")

// schedule is this package's part in the run.
var schedule *scheduler

// Main is the TestMain of a package of scenarios.
func Main(m *testing.M) {
	lab.Main()
	probe.Main()
	flag.Parse()

	code, err := runPackage(m)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

func runPackage(m *testing.M) (code int, err error) {
	dir, ok := goWorkDir()
	if !ok {
		if dir, err = os.MkdirTemp("", "heddle-scenarios"); err != nil {
			return 0, err
		}
		defer os.RemoveAll(dir)
	}

	slots := flag.Lookup("test.parallel").Value.(flag.Getter).Get().(int)
	schedule = newScheduler(dir, slots, closeIdleCluster)
	if err := schedule.beginSerial(*packages); err != nil {
		return 0, err
	}
	code = m.Run()
	return code, closeIdleCluster()
}

// goWorkDir returns the temporary directory of the go command that started this binary, which the
// packages of one run share with no other run.
func goWorkDir() (dir string, ok bool) {
	dir = filepath.Dir(filepath.Dir(os.Args[0]))
	return dir, strings.HasPrefix(filepath.Base(dir), "go-build")
}

// Parallel replaces t.Parallel in scenarios. It applies the limit of -parallel to all packages of
// the run together, and exceeds it a little while the CPUs are idle. A scenario that does not call it
// runs alone.
func Parallel(t *testing.T) {
	t.Helper()
	if parent, _, isSubtest := strings.Cut(t.Name(), "/"); isSubtest {
		// The parent only waits from now on. If it is serial, its subtests have all slots anyway.
		if isParallel := schedule.release(parent); !isParallel {
			t.Parallel()
			return
		}
	}
	t.Parallel()

	start := time.Now()
	if err := schedule.acquire(t.Name()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { schedule.release(t.Name()) })
	t.Attr("queued", time.Since(start).Round(time.Millisecond).String()) // for tools/testreport
}

func closeIdleCluster() error {
	if c := idleCluster.Swap(nil); c != nil {
		return c.Close()
	}
	return nil
}
