//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// report holds results and the conditions under which they were measured.
type report struct {
	conditions
	Results []result `json:"figures"`
}

type conditions struct {
	Version string `json:"version"` // git describe of the measured binary
	Cores   int    `json:"cores"`
	CPU     string `json:"cpu"`
	Kernel  string `json:"kernel"`
	Without string `json:"without,omitempty"` // see unusedFeatures
}

func (c conditions) String() string {
	text := fmt.Sprintf("%s on Linux %s, %d cores (%s)", c.Version, c.Kernel, c.Cores, c.CPU)
	switch c.Without {
	case "":
		return text
	case udpDecap:
		return text + ", without the kernel's flag for merged packets (`" + udpDecap + "`), which distributions' kernels lack"
	}
	return text + ", without the kernel features `" + c.Without + "`"
}

func newReport(ctx context.Context) (report, error) {
	r := report{conditions: conditions{Cores: runtime.NumCPU(), CPU: cpuModel(), Without: unusedFeatures}}
	bin, err := cluster.Bin()
	if err != nil {
		return r, err
	}
	out, err := exec.CommandContext(ctx, filepath.Join(bin, "heddle"), "version", "--format",
		"{{.Version}}").Output()
	if err != nil {
		return r, fmt.Errorf("failed to get heddle's version: %w", err)
	}
	r.Version = strings.TrimSpace(string(out))
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		return r, fmt.Errorf("failed to get the kernel release: %w", err)
	}
	r.Kernel = unix.ByteSliceToString(u.Release[:])
	return r, nil
}

// cpuModel returns the CPU model name, or the architecture if the kernel reports none.
func cpuModel() string {
	b, _ := os.ReadFile("/proc/cpuinfo")
	for line := range strings.Lines(string(b)) {
		if name, value, _ := strings.Cut(line, ":"); strings.TrimSpace(name) == "model name" {
			return strings.TrimSpace(value)
		}
	}
	return runtime.GOARCH
}

// save merges the report with the results already in file, rewrites the file and returns the merged
// report. Without new results, it returns the saved report, whatever its conditions.
func (r report) save(file string) (report, error) {
	old, err := load(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return r, err
	case len(r.Results) == 0:
		return old, nil
	case old.conditions != r.conditions: // a short run must not destroy a long one
		if err := os.Rename(file, file+".old"); err != nil {
			return r, err
		}
	default:
		r = r.merge(old)
	}
	b, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return r, err
	}
	return r, os.WriteFile(file, append(b, '\n'), 0o644)
}

func load(file string) (r report, err error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return r, err
	}
	if err := json.Unmarshal(b, &r); err != nil {
		return r, fmt.Errorf("failed to parse results in %s: %w; remove the file", file, err)
	}
	return r, nil
}

// merge adds old's results for steps that r lacks, if the conditions are the same, and sorts the
// rows by step.
func (r report) merge(old report) report {
	if old.conditions != r.conditions {
		return r
	}
	kept := slices.DeleteFunc(old.Results, func(f result) bool {
		return slices.ContainsFunc(r.Results, func(g result) bool { return f.Step == g.Step })
	})
	r.Results = append(r.Results, kept...)
	order := map[string]int{}
	for _, s := range stages() {
		for _, step := range s.steps {
			order[step.name] = len(order)
		}
	}
	slices.SortStableFunc(r.Results, func(a, b result) int { return order[a.Step] - order[b.Step] })
	return r
}
