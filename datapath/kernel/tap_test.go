package kernel

import "testing"

// A tap that no guest has used yet may be waiting for one that migrates here.
func TestHasGuestStopped(t *testing.T) {
	h := newUnderlayHosts(t, 1)[0]
	ip(t, hostPath(h), "tuntap", "add", "tap0", "mode", "tap")
	ip(t, hostPath(h), "link", "set", "tap0", "up")
	expect := func(when string, want bool) {
		t.Helper()
		if got, err := h.HasGuestStopped("tap0"); got != want || err != nil {
			t.Errorf("%s: got %v, %v; want %v", when, got, err, want)
		}
	}
	expect("before the hypervisor starts", false)

	must(t, openTap(t, hostPath(h), "tap0").Close())
	expect("after a hypervisor that has not resumed the guest", false)

	tap := openTap(t, hostPath(h), "tap0")
	_, err := tap.Write(make([]byte, 60))
	must(t, err)
	expect("while the guest runs", false)

	must(t, tap.Close())
	expect("after the guest has run", true)
}
