package main

import (
	"context"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func (d *fakeDaemon) UpdateTags(_ context.Context, r overlay.TagRequest) (overlay.TagReply, error) {
	e := overlay.Endpoint{Name: r.Name, NetworkName: "blue", Tags: r.Apply([]string{"canary", "web"})}
	return overlay.TagReply{Endpoints: []overlay.Endpoint{e}, Silent: []string{"gamma"}}, r.Validate()
}

func TestEndpointUpdateTags(t *testing.T) {
	d := startFake(t)
	code, stdout, stderr := d.exec(t.Context(), "", nil, "endpoint", "update", "web", "--tag-add", "eu,prod", "--tag-rm", "canary")
	if code != 0 || stdout != "web in blue: tags eu, prod, web\n" || !strings.Contains(stderr, "previous tags of web until they do: gamma") {
		t.Errorf("exit %d, stdout %q, stderr %q", code, stdout, stderr)
	}

	for _, flags := range [][]string{nil, {"--tag-add", "tag:web"}} {
		if code, _, stderr := d.exec(t.Context(), "", nil, append([]string{"endpoint", "update", "web"}, flags...)...); code != 2 {
			t.Errorf("%q: exit %d, stderr %q", flags, code, stderr)
		}
	}
}
