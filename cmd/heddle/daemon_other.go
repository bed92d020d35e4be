//go:build !linux

package main

import (
	"context"
	"log/slog"

	"github.com/heddle-net/heddle/daemon/config"
	"github.com/heddle-net/heddle/overlay"
)

func refuseDocker(context.Context, config.Config, error, *slog.Logger) {}

func runDaemon(context.Context, config.Config, *slog.Logger) error { return notLinux("daemon") }

// checkCanRunDaemon returns nil and lets runDaemon report the error.
func checkCanRunDaemon() error { return nil }

func diagnoseHost(string) (overlay.Diagnosis, error) {
	return overlay.Diagnosis{}, notLinux("doctor")
}
