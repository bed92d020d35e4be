package main

import (
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/portspec"
)

// healthFlags holds the health check flags of a workload or a service.
type healthFlags struct{ check overlay.Health }

func (f *healthFlags) add(
	fs *pflag.FlagSet, kinds, help string, parse func(option, s string) (overlay.Health, error),
) {
	setKind := func(s string) error {
		h, err := parse("--health", s)
		f.check.Kind, f.check.Path = h.Kind, h.Path
		return err
	}
	fs.Var(&flagValue{kind: kinds, set: setKind}, "health", help)

	trimmedFlag(fs, &f.check.Port, "health-port", "port",
		"port to health-check (default: the target of the service's first TCP port)", portspec.Port)

	durationFlag(fs, &f.check.Interval, "health-interval",
		"`time` between health checks, 100ms to 1h (default 500ms)")
	durationFlag(fs, &f.check.Timeout, "health-timeout",
		"`time` after which a health check fails, 10ms to 1m (default 500ms)")
	fs.IntVar(&f.check.Rise, "health-rise", 0,
		"`number` of consecutive successful checks before a backend is marked healthy (default 1)")
	fs.IntVar(&f.check.Fall, "health-fall", 0,
		"`number` of consecutive failed checks before a backend is marked unhealthy (default 2)")
	addAlias(fs, "health-fall", "health-retries")
}

// health returns the health check described by the flags, or the zero value if there is none.
func (f *healthFlags) health(cmd *cobra.Command) (overlay.Health, error) {
	settings := []string{"health-port", "health-interval", "health-timeout", "health-rise", "health-fall"}
	for _, name := range settings {
		if f.check.Kind == "" && cmd.Flags().Changed(name) {
			return f.check, usagef(cmd,
				"--%s requires a health check; add --health tcp or --health http:/path", name)
		}
	}
	return f.check, nil
}

func parseHealth(option, s string) (h overlay.Health, err error) {
	kind, path, _ := strings.Cut(s, ":")
	switch {
	case s == "tcp":
		return overlay.Health{Kind: overlay.HealthTCP}, nil
	case kind == "http" && strings.HasPrefix(path, "//"):
		return h, overlay.Errorf(overlay.Invalid,
			"invalid %s %q: the check always goes to the workload, so omit the host and use http:/path", option,
			s)
	case kind == "http" && strings.HasPrefix(path, "/"):
		return overlay.Health{Kind: overlay.HealthHTTP, Path: path}, nil
	}
	return h, overlay.Errorf(overlay.Invalid, "invalid %s %q: use tcp or http:/path", option, s)
}

// parseNewHealth is like parseHealth but also accepts "none", which removes the health check.
func parseNewHealth(option, s string) (overlay.Health, error) {
	if s == "none" {
		return overlay.Health{}, nil
	}
	return parseHealth(option, s)
}
