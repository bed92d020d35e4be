package main

import (
	"context"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local/sshdial"
)

func (d *fakeDaemon) DrainAtStart(context.Context, string) error { return nil }
func (d *fakeDaemon) LeaseDrain(context.Context, string) error   { return nil }

func (d *fakeDaemon) ExposedPorts([]overlay.Publish) ([]overlay.Finding, error) { return nil, nil }

func TestParseSSHHost(t *testing.T) {
	for text, want := range map[string]string{
		"n1": "n1", "deploy@n1:2222": "deploy@n1", "ssh://n1": "n1", "root@fd00::1": "root@fd00::1", "[fd00::1]:22": "fd00::1",
		"": "", "-v": "", "-l@n1": "", "root@-v": "", "n 1": "", "unix:///run/heddle.sock": "", "root:secret@n1": "",
	} {
		host, err := sshdial.ParseName("--hosts", text)
		switch {
		case want == "" && (err == nil || strings.Contains(err.Error(), "secret")):
			t.Errorf("%q: got %v, want an error without a password", text, err)
		case want != "" && (err != nil || host.SSH != want):
			t.Errorf("%q: got %q, %v; want %q", text, host.SSH, err, want)
		}
	}
}
