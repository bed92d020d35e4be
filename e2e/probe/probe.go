//go:build linux

// Package probe provides small network tools that run inside lab hosts and workloads. The calling
// binary re-executes itself as one of them, so nothing has to be installed in the lab.
package probe

import (
	"fmt"
	"os"
)

// Command is argv[1] of the calling program when it is started as a probe; the probe's name
// and its arguments follow.
const Command = "probe"

var probes = map[string]func(args []string) error{
	"serve":      serve,
	"fetch":      fetch,
	"visitors":   visitors,
	"call":       call,
	"requests":   requests,
	"download":   download,
	"ping":       ping,
	"reach":      reach,
	"forge":      forge,
	"spoof":      spoof,
	"skip-guard": skipGuard,
	"announce":   announce,
	"as":         as,
	"crowd":      crowd,
	"hold":       hold,
	"neighbors":  neighbors,
	"spoil":      spoil,
	"flows":      flows,
	"capture":    capture,
	"canary":     canary,
	"whole":      whole,
	"ask":        ask,
	"load":       load,
	"nameserver": nameserver,
	"answer":     answer,
	"greet":      greet,
	"guest":      guest,
	"flood":      flood,
	"pour":       pour,
	"driver":     driver,
	"states":     states,
	"subscribe":  subscribe,
	"publish":    publish,
}

// Args returns the command line that runs a probe. The calling binary must be readable inside the
// host, so it cannot be under /run.
func Args(name string, args ...string) []string {
	self, err := os.Executable()
	if err != nil {
		self = os.Args[0]
	}
	return append([]string{self, Command, name}, args...)
}

// Main runs a probe and exits if this process was started as one. Otherwise it returns.
func Main() {
	if len(os.Args) < 3 || os.Args[1] != Command {
		return
	}
	run := probes[os.Args[2]]
	if run == nil {
		fmt.Fprintf(os.Stderr, "unknown probe %q\n", os.Args[2])
		os.Exit(2)
	}
	if err := run(os.Args[3:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}
