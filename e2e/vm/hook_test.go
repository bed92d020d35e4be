//go:build linux

package vm_test

import (
	"strings"
	"testing"
)

// The unit's hardening lets a hook read its token, write a temporary file and call an API.
//
//heddle:tier systemd
func TestHookRunsInTheUnit(t *testing.T) {
	env := systemdCluster(t)
	h := env.manager
	defer env.script(h, `heddle node update %s --label-rm heddle.hook.dns
		systemctl stop provider; rm -r /run/provider /etc/heddle/hooks /etc/heddle/dns.token`, h.Name())
	env.script(h, `mkdir -m 755 /run/provider /etc/heddle/hooks
		echo moved >/run/provider/secret-7
		systemd-run --unit provider busybox httpd -f -p 127.0.0.1:8099 -h /run/provider
		(umask 077; echo secret >/etc/heddle/dns.token)
		{
			echo '#!/bin/sh -e'
			echo 'rm "$(mktemp)"'
			echo 'curl -fsS --retry 5 --retry-connrefused "http://localhost:8099/$(cat /etc/heddle/dns.token)-$1"'
		} >/etc/heddle/hooks/dns
		chmod 755 /etc/heddle/hooks/dns
		heddle node update %s --label-add heddle.hook.dns=7`, h.Name())

	if got := env.run(h, "heddle", "hook", "run", "dns"); !strings.Contains(got, "moved\nhook dns succeeded") {
		t.Errorf("got %q, want the provider's answer and a success", got)
	}
}
