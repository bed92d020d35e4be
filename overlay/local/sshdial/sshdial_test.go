package sshdial

import (
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func TestParse(t *testing.T) {
	cases := []struct {
		text string
		ssh  string // expected arguments after ssh's options
		want string // or a substring of the expected error
	}{
		{"ssh://ada@n1", "-- ada@n1 heddle dial-stdio", ""},
		{"ssh://n1:2222/", "-p 2222 -- n1 heddle dial-stdio", ""},
		{"ssh://ada@[2001:db8::1]:22", "-p 22 -- ada@2001:db8::1 heddle dial-stdio", ""},
		{"ssh://n1/srv/it's.sock", `-- n1 heddle --socket '/srv/it'\''s.sock' dial-stdio`, ""},
		{"unix:///run/h.sock", "", ""},
		{"", "", "not a daemon URL"},
		{"n1", "", "not a daemon URL"},
		{"tcp://n1:2375", "", "not a daemon URL"},
		{"ssh://", "", "malformed host"},
		{"ssh://-oProxyCommand=x", "", "malformed host"},
		{"ssh://-l@n1", "", "malformed host"},
		{"ssh://n1/a%0ab", "", "malformed host"},
		{"ssh://n1?x=y", "", "query or fragment"},
		{"ssh://ada:secret@n1", "", "contains a password"},
		{"unix://heddle.sock", "", "must be absolute"},
	}
	for _, tc := range cases {
		h, err := Parse("--host", tc.text)
		if tc.want != "" {
			if err == nil || !strings.Contains(err.Error(), tc.want) || strings.Contains(err.Error(), "secret") {
				t.Errorf("%q: %v, want %q", tc.text, err, tc.want)
			}
			continue
		}
		if err != nil || h.String() != tc.text {
			t.Errorf("%q: %v, %v", tc.text, h, err)
			continue
		}
		args := h.arguments(false, "dial-stdio")
		if i := slices.Index(args, "ConnectTimeout=30"); tc.ssh != "" && strings.Join(args[i+1:], " ") != tc.ssh {
			t.Errorf("%q: got ssh arguments %q", tc.text, args)
		}
	}
}

// Each kind of ssh failure becomes a one-line error that includes ssh's own message.
func TestExplain(t *testing.T) {
	cases := []struct {
		code         int
		stderr, want string
	}{
		{255, "@@@@@\n@  CHANGED!  @\n@@@@@\r\nOffending key in /h:1\nHost key verification failed.\n", "cannot verify the host key of ssh://ada@n1; if the key is genuine, accept it by running `ssh ada@n1`; ssh reported: CHANGED!; Offending key in /h:1; Host key verification failed."},
		{255, "ada@n1: Permission denied (publickey).\r\n", "failed to connect to ssh://ada@n1: ada@n1: Permission denied (publickey)."},
		{255, "ssh: connect to host n1 port 22: Connection refused\r\n", "failed to connect to ssh://ada@n1: ssh: connect to host n1 port 22: Connection refused; check that sshd runs there, or wait 30 seconds if the host limits connections, as `ufw limit` does"},
		{127, "sh: 1: heddle: not found\n", "heddle was not found in the PATH on ssh://ada@n1; install it there; ssh reported: sh: 1: heddle: not found"},
		{2, "heddle: heddle has no verb \"dial-stdio\"; see heddle --help\n", overlay.TooOld("heddle on ssh://ada@n1").Error()},
		{1, "Welcome\nheddle: no permission on the daemon's socket /s; run this as root\n", "ssh://ada@n1: no permission on the daemon's socket /s; run this as root"},
		{0, "", "the connection to ssh://ada@n1 was closed: no error message"},
	}
	h, err := Parse("--host", "ssh://ada@n1")
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range cases {
		if got := explain(h, tc.code, tc.stderr).Error(); got != tc.want {
			t.Errorf("exit %d, %q:\n got %s\nwant %s", tc.code, tc.stderr, got, tc.want)
		}
	}
}

func TestOnlyAWaitingLoginIsShown(t *testing.T) {
	type write struct {
		text  string
		pause time.Duration // after it
	}
	for name, tc := range map[string]struct {
		writes []write
		want   []string
	}{
		"a quick login":             {[]write{{"Welcome\n", time.Second}}, nil},
		"a slow connection":         {[]write{{"", time.Minute}, {"Welcome\n", time.Second}}, nil},
		"a timeout":                 {[]write{{"", time.Minute}, {"Connection timed out\r\n", 0}}, nil},
		"a login that waits":        {[]write{{"Check\r\n\nVisit", 0}, {" URL", time.Minute}}, []string{"Check", "Visit URL"}},
		"a second message":          {[]write{{"Visit A\n", time.Minute}, {"Visit B\n", time.Minute}}, []string{"Visit A", "Visit B"}},
		"a failure after a message": {[]write{{"Visit A\n", time.Minute}, {"Permission denied\n", 0}}, []string{"Visit A"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var shown []string
			var all string
			s := &Stderr{Show: func(line string) { shown = append(shown, line) }}
			for _, w := range tc.writes {
				if all += w.text; w.text != "" {
					_, _ = io.WriteString(s, w.text)
				}
				time.Sleep(w.pause)
			}
			s.EndLogin()
			_, _ = io.WriteString(s, "later")
			time.Sleep(time.Minute)
			if !slices.Equal(shown, tc.want) || s.String() != all+"later" {
				t.Errorf("%s: showed %q and kept %q, want %q shown", name, shown, s, tc.want)
			}
		})
	}
}
