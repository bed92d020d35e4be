package overlay

import (
	"strings"
	"time"
)

// Health is a health check, run by the endpoint's own node. The zero value disables it, so that
// every attached endpoint is healthy.
type Health struct {
	Kind     HealthKind    `json:"kind"`
	Port     uint16        `json:"port,omitempty"` // default: the first TCP port's target
	Path     string        `json:"path,omitempty"` // for HealthHTTP
	Command  string        `json:"command,omitempty"`
	Interval time.Duration `json:"interval"` // measured between the ends of checks
	Timeout  time.Duration `json:"timeout"`
	Rise     int           `json:"rise"` // consecutive successes to become healthy
	Fall     int           `json:"fall"` // consecutive failures to become unhealthy
	// Proxied makes an HTTP check start with a PROXY header. It is derived from the service's
	// Policy.
	Proxied bool `json:"-"`
}

// HealthKind is the type of a health check.
type HealthKind string

const (
	HealthTCP  HealthKind = "tcp"  // the port accepts a connection
	HealthHTTP HealthKind = "http" // a GET returns status 200 to 399
	// HealthCmd runs a command on the endpoint's node and expects exit status 0. Services cannot
	// use it.
	HealthCmd HealthKind = "cmd"
)

// DefaultHealth returns h with defaults for the fields that are not set.
func (h Health) DefaultHealth() Health {
	if h.Kind == "" {
		return Health{}
	}

	if h.Interval == 0 {
		h.Interval = 500 * time.Millisecond
	}
	if h.Timeout == 0 {
		h.Timeout = 500 * time.Millisecond
	}
	if h.Rise == 0 {
		h.Rise = 1
	}
	if h.Fall == 0 {
		h.Fall = 2
	}
	return h
}

// Health states, as published in Record.Health. An endpoint without a state is healthy.
const (
	HealthStarting  = "starting" // has not passed a check yet
	HealthHealthy   = "healthy"
	HealthUnhealthy = "unhealthy" // followed by a colon and the cause
	// HealthLeaving means that the endpoint is being detached or, if its engine's detail follows, that
	// its container is stopping. It receives no new connections, but established ones continue.
	HealthLeaving = "leaving"
	// HealthDrained is the last step of a detach: UDP flows move to other backends while the endpoint
	// still receives their datagrams. Older nodes take it for HealthLeaving.
	HealthDrained = HealthLeaving + ": " + DetailDrained
)

// DetailDrained is the detail of HealthDrained.
const DetailDrained = "about to be removed"

// IsDetaching reports whether a health is that of an endpoint that is being detached.
func IsDetaching(health string) bool { return health == HealthLeaving || health == HealthDrained }

// SplitHealth splits Record.Health into the state and its detail.
func SplitHealth(health string) (state, detail string) {
	state, detail, _ = strings.Cut(health, ": ")
	return state, detail
}

// ValidateHealth runs the checks that are common to services and endpoints.
func (h Health) ValidateHealth() error {
	if h.Kind != HealthTCP && h.Kind != HealthHTTP && h.Kind != HealthCmd {
		return Errorf(Invalid, "unknown health check %q; use tcp or http:/path", h.Kind)
	}
	validPath := strings.HasPrefix(h.Path, "/") && len(h.Path) <= 1024 && !strings.ContainsAny(h.Path, " \r\n\t")
	if h.Kind == HealthHTTP && !validPath {
		return Errorf(Invalid, "invalid health check path %.40q: use http:/path", h.Path)
	}
	if len(h.Command) > 4096 {
		return Errorf(Invalid, "health check command is too long (%d characters); use at most 4096", len(h.Command))
	}

	h = h.DefaultHealth()
	validInterval := 100*time.Millisecond <= h.Interval && h.Interval <= time.Hour
	validTimeout := 10*time.Millisecond <= h.Timeout && h.Timeout <= time.Minute
	if !validInterval || !validTimeout {
		return Errorf(Invalid,
			"invalid health check interval %s or timeout %s: the interval must be 100ms to 1h, and the timeout 10ms to 1m",
			h.Interval, h.Timeout)
	}
	if h.Rise < 1 || h.Rise > 100 || h.Fall < 1 || h.Fall > 100 {
		return Errorf(Invalid,
			"invalid health check thresholds %d and %d: each must be between 1 and 100", h.Rise, h.Fall)
	}
	return nil
}
