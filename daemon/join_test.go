//go:build linux

package daemon

import "testing"

func TestHostPort(t *testing.T) {
	for given, want := range map[string]string{
		"192.0.2.1": "192.0.2.1:5377", "192.0.2.1:7": "192.0.2.1:7", "n1": "n1:5377", "n1:7": "n1:7",
		"fd00::1": "[fd00::1]:5377", "[fd00::1]": "[fd00::1]:5377", "[fd00::1]:7": "[fd00::1]:7",
		"[fe80::1%eth0]": "[fe80::1%eth0]:5377",
	} {
		if got := hostPort(given, 5377); got != want {
			t.Errorf("hostPort(%q) = %q, want %q", given, got, want)
		}
	}
}
