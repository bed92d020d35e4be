package main

import (
	"strings"
	"testing"
)

// The last word of each command line is the one being completed.
func TestCompletion(t *testing.T) {
	d := startFake(t)
	cases := []struct{ line, want string }{
		{"network rm ", "blue red"},
		{"network rm blue ", "red"},
		{"network inspect r", "red"},
		{"network create ", ""},
		{"network update blue ", ""},
		{"network connect ", "blue red"},
		{"network connect blue ", "web"},
		{"node update ", "alpha beta gamma"},
		{"node update beta --availability ", "active pause drain"},
		{"service ps ", "dns shop"},
		{"endpoint inspect ", "db web"},
		{"detach ", "web"},
		{"attach ", ""},
		{"attach web --network ", "blue red"},
		{"attach web --ip ", ""},
		{"resolve web --network b", "blue"},
		{"token create ", "worker manager"},
		{"token revoke 9", "91cc"},
		{"node ls --filter ", "id= label= name= node= node.label= role= service= status="},
		{"node ls --format ", "table json"},
		{"context use ", "default"},
		{"network pru", "prune"},
		{"trace ", "alpha/web beta/web db"},
		{"trace db ", "alpha alpha/web beta beta/web dns gamma shop"},
		{"policy check ", "alpha/web beta/web db host outside"},
		{"policy check host d", "db: dns:"},
		{"policy apply ", "blue red"},
		{"address inspect 1", "192.168.100.150"},
		{"address create ", ""},
		{"egress rm ", "cloud partner"},
	}
	complete := func(env map[string]string, line string) (string, string) {
		args := append([]string{"__completeNoDesc"}, strings.Split(line, " ")...)
		code, stdout, _ := d.exec(t.Context(), "", env, args...)
		words, directive, _ := strings.Cut("\n"+stdout, "\n:")
		if code != 0 {
			t.Errorf("%s: exit %d", line, code)
		}
		return strings.Join(strings.Fields(words), " "), strings.TrimSpace(directive)
	}
	for _, tc := range cases {
		if got, _ := complete(nil, tc.line); got != tc.want {
			t.Errorf("%q offers %q, want %q", tc.line, got, tc.want)
		}
	}
	d.noManager = true
	if got, _ := complete(nil, "network rm "); got != "blue" {
		t.Errorf("without a manager: got %q, want the daemon's cached names", got)
	}
	d.noManager = false
	const noFiles, files = "4", "0"
	noDaemon := map[string]string{"HEDDLE_SOCKET": "/nowhere/heddle.sock"}
	if got, directive := complete(noDaemon, "network rm "); got != "" || directive != noFiles {
		t.Errorf("without a daemon: got %q, directive %s", got, directive)
	}
	for _, line := range []string{"restore ", "support-bundle ", "policy apply blue "} {
		if _, directive := complete(nil, line); directive != files {
			t.Errorf("%q does not complete file names: directive %s", line, directive)
		}
	}
}
