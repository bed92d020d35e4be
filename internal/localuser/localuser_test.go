package localuser

import (
	"strings"
	"testing"
)

func TestEncoding(t *testing.T) {
	for _, u := range []User{{}, {Name: "root"}, {Name: "root", Login: `CORP\Zoë Smith`}, {Name: "1000"}} {
		if got := Decode(u.Encode()); got != u {
			t.Errorf("%+v was decoded as %+v", u, got)
		}
	}
}

func FuzzDecode(f *testing.F) {
	for _, seed := range []string{"", "root alice", "a%0Ab", "%zz", "x%2C+node%3Dm1", "\xff", strings.Repeat("é", 1000)} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		u := Decode(text)
		if len(u.Name) > maxName || len(u.Login) > maxName || strings.ContainsAny(u.Name+u.Login, "\n\x1b,=") {
			t.Errorf("%q was decoded as %+v", text, u)
		}
	})
}
