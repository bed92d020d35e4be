package agent

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestUpdateTags(t *testing.T) {
	env := newFakeEnv()
	a, stop := start(t, env)
	r := job()
	r.Tags = []string{"canary", "web"}
	before := attachReply(t, a, r).Endpoint

	var tooMany []string
	for i := range overlay.MaxTags - 1 {
		tooMany = append(tooMany, fmt.Sprint("t", i))
	}
	for want, bad := range map[string]overlay.TagRequest{
		"too many tags (33)":     {Name: "job", Add: tooMany},
		"both add and remove":    {Name: "job", Add: []string{"a"}, Remove: []string{"a"}},
		"no tags specified":      {Name: "job"},
		"invalid tag":            {Name: "job", Add: []string{"a,b"}},
		"not running on this":    {Name: "other", Add: []string{"a"}},
		"not running in network": {Name: "job", Network: "red", Add: []string{"a"}},
	} {
		if _, err := a.UpdateTags(t.Context(), bad); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", bad, err, want)
		}
	}

	// A change that cannot be saved applies, and repeating it saves it.
	change, want := overlay.TagRequest{Name: "job", Add: []string{"prod"}, Remove: []string{"canary"}}, []string{"prod", "web"}
	env.set(func() { env.saveErr = errors.New("disk full") })
	if _, err := a.UpdateTags(t.Context(), change); err == nil || !strings.Contains(err.Error(), "lost if the host reboots") {
		t.Errorf("on a full disk, got %v", err)
	}
	env.set(func() {
		env.saveErr = nil
		if got := record(t, env.published[len(env.published)-1]).Tags; !slices.Equal(got, want) {
			t.Errorf("other nodes see the tags %q", got)
		}
	})
	reply, err := a.UpdateTags(t.Context(), change)
	if err != nil || !slices.Equal(reply.Warnings, []string{"job has no tag canary to remove"}) {
		t.Errorf("the repeated request returned %+v, %v", reply, err)
	}

	stop()
	a, _ = restartFromDisk(t, env, "b1")
	all, err := a.Endpoints(t.Context())
	if err != nil || all[0].ID != before.ID || all[0].IPv4 != before.IPv4 || !slices.Equal(all[0].Tags, want) {
		t.Errorf("after a restart, got %+v, %v", all, err)
	}
}
