package main

import (
	"context"
	"net"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/local"
)

// auditingDaemon is a fakeDaemon whose networks have an empty policy in audit mode.
type auditingDaemon struct{ *fakeDaemon }

func (d auditingDaemon) Cluster() calls.Cluster { return auditingCluster{d.fakeDaemon.Cluster()} }

type auditingCluster struct{ calls.Cluster }

func (auditingCluster) Policy(context.Context, string) (overlay.PolicyRow, error) {
	return overlay.PolicyRow{Policy: &overlay.NetworkPolicy{Mode: overlay.PolicyAudit}}, nil
}

func (auditingCluster) ApplyPolicy(_ context.Context, ref string, _ overlay.PolicyRequest) (overlay.PolicyChange, error) {
	return overlay.PolicyChange{Network: ref, NetworkID: "b1", Changed: true}, nil
}

func (auditingCluster) RemovePolicy(context.Context, string) (c overlay.PolicyChange, _ error) {
	return c, nil
}

func TestSuggestionCutsNothing(t *testing.T) {
	d := startFake(t)
	env := map[string]string{"HEDDLE_SOCKET": d.socket + "2"}
	l, err := net.Listen("unix", env["HEDDLE_SOCKET"])
	if err != nil {
		t.Fatal(err)
	}
	s := httptest.NewUnstartedServer(local.NewHandler(auditingDaemon{d}))
	s.Listener.Close()
	s.Listener = l
	s.Start()
	defer s.Close()

	code, draft, stderr := d.exec(t.Context(), "", env, "policy", "suggest", "blue")
	if code != 0 || !strings.HasPrefix(stderr, flowGaps) || !strings.Contains(stderr, "without tags") {
		t.Fatalf("exit %d, stdout %q, stderr %q", code, draft, stderr)
	}
	_, stdout, _ := d.exec(t.Context(), `mode = "enforce"`, env, "policy", "apply", "blue", "-", "--dry-run")
	stdout = strings.Join(strings.Fields(stdout), " ")
	for _, want := range []string{"plain (10.64.0.11) web (10.64.0.10) 22/tcp 2 connections", "514/udp recent traffic"} {
		if !strings.Contains(stdout, want) {
			t.Errorf("the dry run of an empty policy lacks %q: %s", want, stdout)
		}
	}
	code, stdout, stderr = d.exec(t.Context(), draft, env, "policy", "apply", "blue", "-", "--dry-run")
	if code != 0 || strings.Contains(stdout, "/tcp") || strings.Contains(stdout, "/udp") {
		t.Errorf("the dry run of the draft: exit %d, stdout %q, stderr %q", code, stdout, stderr)
	}
}
