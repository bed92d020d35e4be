package main

import (
	"slices"
	"strings"
	"testing"
)

// An alias has the same effect as the flag or command that it stands for.
func TestAliases(t *testing.T) {
	for _, tc := range []struct{ line, name, alias string }{
		{"attach web --network blue % 02:00:00:00:00:07", "--mac", "--mac-address"},
		{"attach web --network blue % www", "--alias", "--network-alias"},
		{"network connect blue web % www", "--alias", "--network-alias"},
		{"service update dns --health tcp --health-port 53 % 5", "--health-fall", "--health-retries"},
		{"service update dns % a=b", "--label", "--label-add"},
		{"node update beta % a=b", "--label-add", "--label"},
		{"network update blue --label c=d % a=b", "--label", "--label-add"},
		{"network update blue % 10.21.0.0/16", "--subnet", "--subnet-add"},
		{"network update blue % 10.64.0.50", "--allow-address", "--allow-address-add"},
		{"network update blue % 192.168.50.0/24", "--allow-source", "--allow-source-add"},
		{"update % 10.128.0.0/16", "--default-addr-pool", "--default-addr-pool-add"},
		{"network prune %", "--force", "--yes"},
		{"network prune %", "--force", "-y"},
		{"backup - --plain %", "--force", "-f"},
		{"network inspect blue % {{.Name}}", "--format", "-f"},
		{"status % json", "--format", "-f"},
		{"doctor % json", "--format", "-f"},
		{"trace web db % json", "--format", "-f"},
		{"version % json", "--format", "-f"},
		{"token % 7f3a", "revoke", "remove"},
	} {
		run := func(name string) []string {
			d := startFake(t)
			line := strings.Replace(tc.line, "%", name, 1)
			code, stdout, stderr := d.exec(t.Context(), "", nil, strings.Fields(line)...)
			if code != 0 {
				t.Errorf("heddle %s: exit %d, %s", line, code, stderr)
			}
			return append(d.takeRequests(), stdout, stderr)
		}
		if got, want := run(tc.alias), run(tc.name); !slices.Equal(got, want) {
			t.Errorf("%s with %s:\n got %q\nwant %q", tc.line, tc.alias, got, want)
		}
	}
}

func TestEveryForceFlagHasAShorthand(t *testing.T) {
	lines := publicInterfaces()
	for _, line := range lines {
		if strings.HasSuffix(line, " --force") && !slices.Contains(lines, line+" -f") {
			t.Errorf("%s lacks -f", line)
		}
	}
}

func TestDurationFlagsAcceptDays(t *testing.T) {
	for _, line := range []string{
		"token create --ttl=1d --ephemeral=1d", "node drain --timeout=1d --grace=1d", "rollout --timeout=1d --drain-timeout=1d",
		"service create --close-after=1d", "events --since=1d", "device add --expires=1d", "update --rotate-keys=1d",
	} {
		if code, _, stderr := startFake(t).exec(t.Context(), "", nil, strings.Fields(line+" --help")...); code != 0 {
			t.Errorf("heddle %s: %s", line, stderr)
		}
	}
}

func TestLongestGraceDoesNotOverflow(t *testing.T) {
	grace, err := parseTimeout("--grace", "2562047h47m")
	if limit := (&maintenanceWait{grace: &grace}).limit(); err != nil || limit < grace {
		t.Errorf("got %v, %v", limit, err)
	}
}
