package overlay

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
)

func TestAliases(t *testing.T) {
	x := strings.Repeat("x", 63)
	longest := strings.Join([]string{x, x, x, x[:61]}, ".")
	for _, tt := range []struct{ alias, wantErr string }{
		{"kafka-0.kafka-headless.production-eu-west-1.svc.cluster.example.com", ""},
		{longest, ""},
		{longest + "x", "at most 253"},
		{x + "x.example", "at most 63"},
		{"", "missing alias name"},
		{"a b", "invalid alias name"},
		{longest[:200] + "/", "invalid alias name"},
	} {
		err := ValidateAlias(tt.alias)
		if (err == nil) != (tt.wantErr == "") || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%.80q: %v, want %q", tt.alias, err, tt.wantErr)
		}
		if short := ShortAlias(tt.alias); err == nil && short != tt.alias || strings.Contains(tt.wantErr, "at most") && ValidateAlias(short) != nil {
			t.Errorf("ShortAlias(%.80q) = %q", tt.alias, short)
		}
	}
	if a, b := ShortName(x+"1"), ShortName(x+"2"); a == b || ValidateName("workload", a) != nil {
		t.Errorf("names that differ in the last character were shortened to %s and %s", a, b)
	}
}

// Versions before feature level 6 reject a whole record if Names has an entry of more than 63
// characters.
func TestLongNamesUseSeparateField(t *testing.T) {
	long := strings.Repeat("long.", 20) + "example"
	r := Record{Workload: "web", Names: []string{"web", long, "shop"}}
	b, err := json.Marshal(r.SplitNames())
	if err != nil {
		t.Fatal(err)
	}
	var older struct{ Names []string }
	var current Record
	if err := json.Unmarshal(b, &older); err != nil || !slices.Equal(older.Names, []string{"web", "shop"}) {
		t.Errorf("an older version decodes the names %q, %v", older.Names, err)
	}
	if err := json.Unmarshal(b, &current); err != nil || !slices.Equal(current.JoinNames().Names, []string{"web", "shop", long}) || len(r.Names) != 3 {
		t.Errorf("this version decodes the names %q, %v", current.JoinNames().Names, err)
	}
}
