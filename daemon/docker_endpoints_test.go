//go:build linux

package daemon

import (
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestConflictAfterAddressChangeIsTemporary(t *testing.T) {
	byDocker, byUser := overlay.AttachRequest{Sandbox: "/run/docker/netns/1"}, overlay.AttachRequest{}
	for _, c := range []struct {
		request    overlay.AttachRequest
		kind, want overlay.Kind
	}{
		{byDocker, overlay.Exists, overlay.Unavailable},
		{byDocker, overlay.InUse, overlay.Unavailable},
		{byDocker, overlay.Exhausted, overlay.Exhausted},
		{byUser, overlay.Exists, overlay.Exists},
	} {
		if got := overlay.KindOf(repeatedAttachError(c.request, overlay.Errorf(c.kind, "failed"))); got != c.want {
			t.Errorf("sandbox %q, kind %s: got %s, want %s", c.request.Sandbox, c.kind, got, c.want)
		}
	}
	if err := repeatedAttachError(byDocker, nil); err != nil {
		t.Errorf("a successful attach has the error %v", err)
	}
}
