package sshdial

import (
	"slices"
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	cases := []struct {
		text string
		ssh  string // arguments behind its options; or
		want string // a part of the refusal
	}{
		{"ssh://ada@n1", "-- ada@n1 heddle dial-stdio", ""},
		{"ssh://n1:2222/", "-p 2222 -- n1 heddle dial-stdio", ""},
		{"ssh://ada@[2001:db8::1]:22", "-p 22 -- ada@2001:db8::1 heddle dial-stdio", ""},
		{"ssh://n1/srv/it's.sock", `-- n1 heddle --socket '/srv/it'\''s.sock' dial-stdio`, ""},
		{"unix:///run/h.sock", "", ""},
		{"", "", "no address"},
		{"n1", "", "no address"},
		{"tcp://n1:2375", "", "no address"},
		{"ssh://", "", "names no host"},
		{"ssh://-oProxyCommand=x", "", "names no host"},
		{"ssh://-l@n1", "", "names no host"},
		{"ssh://n1/a%0ab", "", "names no host"},
		{"ssh://n1?x=y", "", "more than a host"},
		{"ssh://ada:secret@n1", "", "has a password"},
		{"unix://heddle.sock", "", "no path"},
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
		args := h.arguments(false)
		if i := slices.Index(args, "ConnectTimeout=30"); tc.ssh != "" && strings.Join(args[i+1:], " ") != tc.ssh {
			t.Errorf("%q: ssh gets %q", tc.text, args)
		}
	}
}

// Each way in which ssh ends is one sentence, with what was said on the way.
func TestExplain(t *testing.T) {
	cases := []struct {
		code       int
		said, want string
	}{
		{255, "@@@@@\n@  CHANGED!  @\n@@@@@\r\nOffending key in /h:1\nHost key verification failed.\n", "ssh does not know the key by which ssh://ada@n1 answers; if it is the host's, take it over by `ssh ada@n1`; ssh says: CHANGED!; Offending key in /h:1; Host key verification failed."},
		{255, "ada@n1: Permission denied (publickey).\r\n", "ssh does not get to ssh://ada@n1: ada@n1: Permission denied (publickey)."},
		{127, "sh: 1: heddle: not found\n", "ssh://ada@n1 has no heddle in the PATH of its ssh; install it there; ssh says: sh: 1: heddle: not found"},
		{2, "heddle: heddle has no verb \"dial-stdio\"; see heddle --help\n", "the heddle of ssh://ada@n1 can't be asked from elsewhere yet; upgrade it there"},
		{1, "Welcome\nheddle: no permission on the daemon's socket /s; run this as root\n", "ssh://ada@n1: no permission on the daemon's socket /s; run this as root"},
		{0, "", "the connection to ssh://ada@n1 ended: it said nothing"},
	}
	h, err := Parse("--host", "ssh://ada@n1")
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range cases {
		if got := explain(h, tc.code, tc.said).Error(); got != tc.want {
			t.Errorf("exit %d, %q:\n got %s\nwant %s", tc.code, tc.said, got, tc.want)
		}
	}
}
