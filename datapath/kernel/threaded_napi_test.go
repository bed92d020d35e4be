package kernel

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestWarnOfThreadedNAPI(t *testing.T) {
	for name, tt := range map[string]struct {
		err   error
		warns bool
	}{
		"turned off":                 {nil, false},
		"kernel without the setting": {unix.ENOENT, false},
		"device without NAPI":        {errors.Join(unix.EOPNOTSUPP), false},
		"sysfs may not be mounted":   {unix.EPERM, true},
		"read-only sysfs":            {unix.EROFS, true},
	} {
		var logged strings.Builder
		warnOfThreadedNAPI(slog.New(slog.NewTextHandler(&logged, nil)), "heddle-wg0", tt.err)

		got := logged.String()
		if warned := strings.Contains(got, "level=WARN") && strings.Contains(got, "device=heddle-wg0"); warned != tt.warns {
			t.Errorf("%s: logged %q, want a warning: %t", name, got, tt.warns)
		}
	}
}
