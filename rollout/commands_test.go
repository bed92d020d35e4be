package rollout

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/rollout/compose"
)

func TestForcesRecreation(t *testing.T) {
	for _, c := range []struct {
		options     Options
		isJob, want bool
	}{
		{Options{Services: []string{"s"}}, false, false},
		{Options{Recreate: true}, false, true},
		{Options{Recreate: true}, true, false},
		{Options{Recreate: true, Services: []string{"s"}}, true, true},
	} {
		if got := c.options.forcesRecreation("s", c.isJob); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}

func TestRemovalStage(t *testing.T) {
	p, err := compose.Parse([]byte(`{"services": {
		"db": {}, "api": {"depends_on": {"db": {}}}, "proxy": {"depends_on": {"api": {}, "db": {}}}, "cron": {}}}`))
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		service, oneOff, hook string
		want                  int
	}{
		{"orphan", "False", "", 0},
		{"db", "True", "", 0},
		{"db", "False", "pre_start", 0},
		{"proxy", "False", "", 1},
		{"cron", "False", "", 1},
		{"api", "False", "", 2},
		{"db", "False", "", 3},
	} {
		if got := removalStage(p, map[string]string{labelService: c.service, labelOneOff: c.oneOff, labelHook: c.hook}); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

func TestParseMark(t *testing.T) {
	want := mark{key: "0123456789ab", time: 1800000000000, isFinal: true}
	for tag, isMark := range map[string]bool{
		want.tag("shop"): true, "localhost/" + want.tag("shop"): true, want.tag("shop-staging"): false, "heddle-kept:shop-0123456789ab": false,
	} {
		if got, ok := parseMark("shop", tag); ok != isMark || ok && got != want {
			t.Errorf("%s: got %+v, %t", tag, got, ok)
		}
	}
}

// parseHistory reads "SERVICE HOST CURRENT PREVIOUS MARKED MARK-TIME CREATION-TIME [FLAG]", with times in seconds.
func parseHistory(text string) imageHistory {
	f := append(strings.Split(strings.ReplaceAll(text, "-", ""), " "), "")
	image := func(id string) (i dockerImage) {
		i.ID, i.RootFS.Layers = id, []string{id}
		return i
	}
	marked, _ := strconv.ParseInt(f[5], 10, 64)
	created, _ := strconv.ParseInt(f[6], 10, 64)
	return imageHistory{
		service: f[0], name: f[0], host: f[1], current: image(f[2]), previous: image(f[3]), isBuilt: f[7] == "built",
		mark: mark{imageID: f[4], time: marked * 1000, isFinal: f[7] == "final"}, created: time.Unix(created, 0),
	}
}

func TestChooseRollback(t *testing.T) {
	const oldDB, newWeb = "db n3 d2 d1 d2 10 9", "web n1 v2 v1 v2 50 49"
	for name, c := range map[string]struct {
		histories []string
		areNamed  bool
		want      string
	}{
		"an older update stays":           {[]string{oldDB, newWeb}, false, "[web@n1]"},
		"named services, of any age":      {[]string{oldDB, newWeb}, true, "[db@n3 web@n1]"},
		"one update of two services":      {[]string{"db n3 d2 d1 d2 50 40", newWeb}, false, "[db@n3 web@n1]"},
		"a later change of settings":      {[]string{oldDB, "web n1 v1 - - 0 49"}, false, "no record"},
		"a later change of the tag":       {[]string{oldDB, "web n1 v2 - v2 50 49 final"}, false, "another name or tag"},
		"a second run has the goal":       {[]string{oldDB, "web n1 v1 v1 v2 50 60", "web n2 v2 v1 v2 50 49"}, false, "[web@n1 web@n2]"},
		"a host lacks the image":          {[]string{newWeb, "web n2 v2 - v2 50 49"}, false, "n2: web: cannot roll back web, because the host has no"},
		"a host was not updated":          {[]string{newWeb, "web n2 v1 v0 v1 20 19"}, false, "[web@n1]"},
		"a host was updated earlier":      {[]string{newWeb, "web n2 v2 v1 v2 20 19"}, false, "[web@n1 web@n2]"},
		"the previous images differ":      {[]string{newWeb, "web n2 v2 v0 v2 20 19"}, false, "differs from that on n1"},
		"they differed before the update": {[]string{newWeb, "web n2 v2 v0 v2 50 49"}, false, "[web@n1 web@n2]"},
		"each host has built its own":     {[]string{"web n1 a2 a1 - 0 49 built", "web n2 b2 b1 - 0 49 built"}, true, "[web@n1 web@n2]"},
		"the tag has moved since":         {[]string{"web n1 v3 v1 v2 50 49"}, true, "its tag has moved"},
		"an older heddle's tags":          {[]string{"web n1 v2 v1 - 0 49"}, false, "name the services"},
		"an older heddle's, with name":    {[]string{"web n1 v2 v1 - 0 49"}, true, "[web@n1]"},
	} {
		var all []imageHistory
		for _, text := range c.histories {
			all = append(all, parseHistory(text))
		}
		chosen, err := chooseRollback(all, c.areNamed)
		var names []string
		for _, h := range chosen {
			names = append(names, h.service+"@"+h.host)
		}
		got := fmt.Sprint(names)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
