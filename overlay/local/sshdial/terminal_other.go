//go:build !linux

package sshdial

import "os/exec"

func runWithTerminal(cmd *exec.Cmd) error { return cmd.Run() }
