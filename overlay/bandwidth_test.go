package overlay

import (
	"strings"
	"testing"
)

func TestParseRate(t *testing.T) {
	for text, want := range map[string]Rate{
		"50mbit": 50e6, "1.5Gbit/s": 1.5e9, "500 kbit": 500e3, "1001bit": 1001, "1tbit": MaxRate, "Unlimited": 0,
	} {
		if got, err := ParseRate("--rate-in", text); got != want || err != nil {
			t.Errorf("ParseRate(%q) = %d, %v, want %d", text, got, err, want)
		}
	}
	for text, want := range map[string]string{
		"50": "unit is missing", "0": "unit is missing", "50mbps": "ambiguous", "50M": "ambiguous", "5MB/s": "ambiguous",
		"": "such as 50mbit", "-1mbit": "such as 50mbit", "1e3kbit": "such as 50mbit",
		"0mbit": "from 1kbit to 1tbit", "999bit": "from 1kbit", strings.Repeat("9", 400) + "gbit": "to 1tbit",
	} {
		if _, err := ParseRate("--rate-in", text); KindOf(err) != Invalid || !strings.Contains(err.Error(), want) {
			t.Errorf("ParseRate(%.20q) = %v, want an error with %q", text, err, want)
		}
	}
}

func FuzzParseRate(f *testing.F) {
	for _, seed := range []string{"50mbit", "1.000001gbit", "999999999999bit", "unlimited", "5mbps"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		rate, err := ParseRate("rate", text)
		if err != nil {
			return
		}
		if again, err := ParseRate("rate", rate.String()); again != rate || err != nil {
			t.Errorf("%q is %d, but its text %s is %d, %v", text, rate, rate, again, err)
		}
	})
}

func TestBandwidthUpdate(t *testing.T) {
	old := Bandwidth{In: Limit{Rate: 1e6, Burst: 5000}, Out: Limit{Rate: 2e6}}
	u, err := ParseBandwidth("", "unlimited")
	if got := u.Apply(old); err != nil || got != (Bandwidth{In: old.In}) {
		t.Errorf("removing the outbound limit gives %+v, %v", got, err)
	}
	for _, l := range []Limit{{Rate: 999}, {Rate: MaxRate + 1}, {Burst: 1}, {Rate: 1e6, Burst: maxBurst + 1}} {
		if (BandwidthUpdate{Out: &l}).Validate() == nil {
			t.Errorf("%+v is accepted", l)
		}
	}
}
