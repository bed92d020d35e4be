package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"
)

// cost is in seconds. CPU is zero for a test without hosts, because the tests of a package share a process.
type cost struct{ CPU, Elapsed float64 }

type costs map[string]cost

func (all costs) add(name string, c cost) {
	all[name] = cost{all[name].CPU + c.CPU, all[name].Elapsed + c.Elapsed}
}

// print lists the ten entries with the most CPU time, or without that, the slowest.
func (all costs) print(out io.Writer, heading string) {
	if len(all) == 0 {
		return
	}
	names := slices.SortedFunc(maps.Keys(all), func(a, b string) int {
		return cmp.Or(cmp.Compare(all[b].CPU, all[a].CPU), cmp.Compare(all[b].Elapsed, all[a].Elapsed), cmp.Compare(a, b))
	})

	fmt.Fprintf(out, "%8s %8s  %s\n", "CPU", "elapsed", heading)
	for _, name := range names[:min(10, len(names))] {
		cpu := "-"
		if all[name].CPU > 0 {
			cpu = fmt.Sprintf("%.0f s", all[name].CPU)
		}
		fmt.Fprintf(out, "%8s %6.0f s  %s\n", cpu, all[name].Elapsed, strings.TrimPrefix(name, "github.com/heddle-net/heddle/"))
	}
}

const (
	// measureFlag makes this program the wrapper that `go test -exec` calls for each test binary.
	measureFlag = "-measure"
	// measurement is the line that the wrapper adds to the binary's output.
	measurement = "testreport: %f s of CPU time in %f s\n"
)

// measure runs a test binary, prints its cost, and returns its exit code.
func measure(args []string) int {
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr

	// go test sends SIGQUIT to a binary that hangs, for its stack traces.
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGQUIT, syscall.SIGTERM, os.Interrupt)
	start := time.Now()
	if err := cmd.Start(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	go func() {
		for s := range signals {
			_ = cmd.Process.Signal(s)
		}
	}()

	err := cmd.Wait()
	state := cmd.ProcessState
	fmt.Printf(measurement, (state.UserTime() + state.SystemTime()).Seconds(), time.Since(start).Seconds())
	if !state.Exited() {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return state.ExitCode()
}

func parseMeasurement(line string) (c cost, ok bool) {
	_, err := fmt.Sscanf(line, measurement, &c.CPU, &c.Elapsed)
	return c, err == nil
}
