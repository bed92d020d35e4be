package plugin_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/cni"
	"github.com/heddle-net/heddle/overlay/plugin/netavark"
)

// optionSamples has a value for each option, and the JSON that it adds to the request.
var optionSamples = map[string]struct{ value, want string }{
	"tags":          {"web+api", `"tags":["api","web"]`},
	"service":       {"store", `"service":"store"`},
	"rate-in":       {"5mbit", `"in":{"rate":5000000}`},
	"rate-out":      {"1mbit", `"out":{"rate":1000000}`},
	"allow-address": {"10.0.0.50+fd00::50", `"addresses":["10.0.0.50","fd00::50"]`},
	"allow-source":  {"192.168.50.0/24", `"sources":["192.168.50.0/24"]`},
}

// optionCalls passes one option to a plugin in each of the possible ways.
var optionCalls = map[string]func(key, value string) (entryPoint, string){
	"netavark": func(key, value string) (entryPoint, string) {
		return netavark.Run, fmt.Sprintf(`setup /run/netns/x < {"container_id":"c1","container_name":"web","network":{"name":"app"},
			"network_options":{"interface_name":"eth0","options":{%q:%q}}}`, key, value)
	},
	"CNI configuration": func(key, value string) (entryPoint, string) {
		return cni.Run, fmt.Sprintf(`%s < {"cniVersion":"1.1.0","name":"app","network":"app",%q:%q}`, cniAdd, key, value)
	},
	"CNI_ARGS": func(key, value string) (entryPoint, string) {
		return cni.Run, fmt.Sprintf(`%s CNI_ARGS=OTHER=1;%s=%s < {"cniVersion":"1.1.0","name":"app","network":"app"}`,
			cniAdd, plugin.Variable(key), value)
	},
}

const cniAdd = "CNI_COMMAND=ADD CNI_CONTAINERID=c1 CNI_NETNS=/run/netns/x CNI_IFNAME=eth0"

func TestEveryRuntimeTakesEveryOption(t *testing.T) {
	for runtime, call := range optionCalls {
		for _, key := range plugin.OptionKeys() {
			n, sample := &fakeNode{}, optionSamples[key]
			run, line := call(key, sample.value)
			out, code := n.call(t.Context(), run, line)
			if code != 0 || sample.want == "" || !strings.Contains(fmt.Sprint(n.changes), sample.want) {
				t.Errorf("%s, %s: requested %s and replied %s; want %q", runtime, key, n.changes, out, sample.want)
			}
		}

		run, line := call("rate-otu", "1mbit")
		if out, code := new(fakeNode).call(t.Context(), run, line); code == 0 || !strings.Contains(out, "did you mean") {
			t.Errorf("%s accepted a misspelled option, or did not correct it: %s", runtime, out)
		}
	}
}

func TestSetOptions(t *testing.T) {
	for _, tt := range []struct {
		options map[string]string
		want    string // in the request's JSON, or in the error
	}{
		{map[string]string{"heddle.rate-out": "1mbit"}, `"out":{"rate":1000000}`},
		{map[string]string{"Rate-Out": "1mbit"}, `"out":{"rate":1000000}`},
		{map[string]string{"heddle.tags": "a", "tags": "a"}, `"tags":["a"]`},
		{map[string]string{"heddle.tags": "a", "tags": ""}, `"tags":["a"]`},
		{map[string]string{"heddle.tags": "a", "tags": "b"}, "same option with different values"},
		{map[string]string{"rate_out": "1mbit"}, "did you mean rate-out?"},
		{map[string]string{"heddle_rate_in": "1mbit"}, "did you mean rate-in?"},
		{map[string]string{"heddle.tag": "a"}, "did you mean tags?"},
		{map[string]string{"--tag": "a"}, "did you mean tags?"},
		{map[string]string{"allow-addresses": "10.0.0.5"}, "did you mean allow-address?"},
		{map[string]string{"heddle.colour": "red"}, "use one of tags, service"},
		{map[string]string{"colour": "red", "a b\n": "c"}, `"runtime.ignored-options":"a%20b%0A colour"`},
		{map[string]string{"device": "1", "rate": "1", "rate-burst": "1", "tag": "7"}, `"device rate rate-burst tag"`},
		{map[string]string{"tags": "web", "db": ""}, `"runtime.ignored-options":"db"},"tags":["web"]`},
		{map[string]string{strings.Repeat("x", 1<<20): "1"}, `"runtime.ignored-options":"xxx`},
		{map[string]string{"allow-source": "10.0.0.0/8+nonsense"}, "nonsense"},
	} {
		var r overlay.AttachRequest
		err := plugin.SetOptions(&r, tt.options, plugin.DriverOption)
		got, _ := json.Marshal(r)
		if err != nil {
			got = []byte(err.Error())
		}
		if !strings.Contains(string(got), tt.want) || len(got) > 300 {
			t.Errorf("%.80q: got %.300s, want %q", fmt.Sprint(tt.options), got, tt.want)
		}
	}
}

func TestPodmanRefusesOnlySplitLists(t *testing.T) {
	for _, value := range []string{"bar", ""} {
		n := &fakeNode{}
		run, line := optionCalls["netavark"]("foo", value)
		out, code := n.call(t.Context(), run, line)
		if code != 0 || !strings.Contains(fmt.Sprint(n.changes), `"runtime.ignored-options":"foo"`) {
			t.Errorf("foo=%s: requested %s and replied %s", value, n.changes, out)
		}
	}

	err := plugin.CheckSplitList(map[string]string{"tags": "web", "db": ""})
	if !strings.Contains(fmt.Sprint(err), "separate the values of a list with +") {
		t.Errorf("tags=web,db: got %v", err)
	}
}

func TestManyForeignOptionsFitInALabel(t *testing.T) {
	values := map[string]string{}
	for i := range 1000 {
		values[fmt.Sprint("org.example.", i)] = "1"
	}

	var r overlay.AttachRequest
	err := plugin.SetOptions(&r, values, plugin.DriverOption)
	if err != nil || !strings.HasSuffix(r.Labels[plugin.LabelIgnored], " ...") {
		t.Errorf("got %v, %v", r.Labels, err)
	}
}

func TestOptionWarnings(t *testing.T) {
	for keys, want := range map[string]string{
		"":         "[]",
		"foo tag":  "foo, tag (did you mean tags?); correct or remove them]",
		"rate_out": "its next start fails]",
	} {
		e := overlay.Endpoint{Labels: map[string]string{plugin.LabelIgnored: keys}}
		if got := fmt.Sprint(plugin.OptionWarnings([]overlay.Endpoint{e})); !strings.HasSuffix(got, want) {
			t.Errorf("%q: got %s, want %q", keys, got, want)
		}
	}
}
