package hostinfo

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// version is the major and minor number of a Linux release.
type version struct{ major, minor int }

var (
	// minVersion is the oldest supported version.
	minVersion = version{major: 5, minor: 10}
	// scrubVersion is the first version with commit c43272299488, "bpf: Scrub packet on
	// bpf_redirect_peer". Some stable kernels have a backport, which the number does not reveal.
	scrubVersion = version{major: 6, minor: 15}
)

func (v version) atLeast(other version) bool {
	return v.major > other.major || v.major == other.major && v.minor >= other.minor
}

// parseRelease parses a release string from uname(2), such as "6.1.0-37-amd64".
func parseRelease(release string) (v version, ok bool) {
	_, err := fmt.Sscanf(release, "%d.%d", &v.major, &v.minor)
	return v, err == nil
}

// kernelRelease returns the running kernel's release string.
func kernelRelease() (string, error) {
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		return "", fmt.Errorf("failed to get the kernel version: %w", err)
	}
	return unix.ByteSliceToString(u.Release[:]), nil
}

// tryRelease returns an error if the running kernel is too old.
func tryRelease() error {
	release, err := kernelRelease()
	if err != nil {
		return err
	}
	return checkRelease(release)
}

// checkRelease returns an error if a release is too old. A custom release that cannot be parsed is
// assumed to be recent enough.
func checkRelease(release string) error {
	if v, ok := parseRelease(release); !ok || v.atLeast(minVersion) {
		return nil
	}
	return datapath.Errorf(datapath.Unsupported,
		"Linux %s is not supported; upgrade the kernel to %d.%d or later", release, minVersion.major, minVersion.minor)
}

// OlderThan reports whether the running kernel is known to be older than a version, and returns its
// release.
func OlderThan(major, minor int) (release string, older bool) {
	release, _ = kernelRelease()
	v, ok := parseRelease(release)
	return release, ok && !v.atLeast(version{major: major, minor: minor})
}

// ScrubsRedirects reports whether the running kernel is known to reset a packet's conntrack state in
// bpf_redirect_peer.
func ScrubsRedirects() bool {
	release, err := kernelRelease()
	return err == nil && scrubsRedirects(release)
}

func scrubsRedirects(release string) bool {
	v, ok := parseRelease(release)
	return ok && v.atLeast(scrubVersion)
}
