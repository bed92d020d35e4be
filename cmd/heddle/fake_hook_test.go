package main

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
)

// RunHook has the hook dns, which works, and the hook ip, which fails.
func (d *fakeDaemon) RunHook(_ context.Context, name string) (overlay.HookRun, error) {
	run := overlay.HookRun{Command: []string{"/etc/heddle/hooks/" + name, "192.0.2.1", "192.0.2.2"}}
	switch name {
	case "dns":
		run.Output = "replaced\t2 records\r\n\x1b[2Jdone"
	case "ip":
		run.Output, run.Error = "token expired\n", "exit status 1: token expired"
	default:
		return overlay.HookRun{}, overlay.Errorf(overlay.Invalid, "cannot run hook %q", name)
	}
	return run, nil
}
