use serde_json::json;

use super::*;

#[test]
fn values_are_printed_as_in_go() {
    for (template, expected) in [
        ("plain }} {", "plain }} {"),
        (
            "{{.Service.ID}} {{.Service.Name}} {{.Node.ID}} {{.Node.Hostname}}",
            "s web n host1",
        ),
        (
            "{{ .Task.ID }}/{{ .Task.Name }}/{{ .Task.Slot }}{",
            "t/web.2.t/2{",
        ),
        (
            "{{.Node.Platform.OS}}/{{.Node.Platform.Architecture}}",
            "linux/x86_64",
        ),
        ("{{.Node.Platform}}", "{x86_64 linux}"),
        (
            r#"{{printf "%% %3s %03v %-03s|" "a" "b" "c"}}"#,
            "%   a 00b c  |",
        ),
        ("{{.Service.Labels}}", "map[com.example.zone:a rack:7]"),
        ("{{.Service.Labels.rack}}", "7"),
        (r#"{{index .Service.Labels "com.example.zone"}}"#, "a"),
        (r#"{{index .Service.Labels "absent"}}!"#, "!"),
        (r#"{{or (index .Service.Labels `absent`) "none"}}"#, "none"),
        (r#"{{and (index .Service.Labels "absent") .Missing}}"#, ""),
        (
            "{{index .Service.Name}} {{index .Service.Name 0}}",
            "web 119",
        ),
        (
            "a {{- .Task.Slot }} b {{ .Task.Slot -}} c {{- .Task.Slot -}} ",
            "a2 b 2c2",
        ),
        (r#"{{"{{"}}.Name{{ "}}" }}{{/* comment */}}"#, "{{.Name}}"),
        ("a\n{{- /* c */}}\nb {{- /* d */ -}} c", "a\nbc"),
        (r#"{{"{{- /*"}}"#, "{{- /*"),
    ] {
        assert_eq!(expand(template).as_deref(), Ok(expected), "{template}");
    }
}

#[test]
fn actions_and_functions_work_as_in_go() {
    for (template, expected) in [
        (
            r#"{{if eq .Task.Slot "1"}}primary{{else}}replica{{end}}"#,
            "replica",
        ),
        (
            r#"{{if eq .Task.Slot "1"}}a{{else if eq .Task.Slot "3" "2"}}b{{else}}c{{end}}!"#,
            "b!",
        ),
        (
            "{{if true}}{{if false}}a{{else if false}}b{{else if true}}c{{end}}{{end}}!",
            "c!",
        ),
        (
            "{{if false}}{{if false}}a{{else if true}}b{{end}}{{else}}c{{end}}!",
            "c!",
        ),
        (
            r#"{{printf "%s-%02s %d %.2s" .Service.Name .Task.Slot 5 .Node.Hostname}}"#,
            "web-02 5 ho",
        ),
        (
            r#"{{.Task.Slot | printf "node%s" | printf "%q"}}"#,
            r#""node2""#,
        ),
        (
            r#"{{join "." .Service.Name .Task.Slot}} {{.Task.Slot | join "-" "a"}}"#,
            "web.2 a-2",
        ),
        (
            "{{slice .Node.Hostname 0 4}} {{len .Service.Labels}} {{not .Task.ID}}",
            "host 2 false",
        ),
        (
            "{{with .Node}}{{.Hostname}}.{{$.Service.Name}}{{end}}",
            "host1.web",
        ),
        (
            "{{range $k, $v := .Service.Labels}}{{$k}}={{$v}},{{end}}",
            "com.example.zone=a,rack=7,",
        ),
        (
            "{{range 5}}{{if ge . 3}}{{break}}{{end}}{{.}}{{end}}",
            "012",
        ),
        (
            r#"{{$n := "a"}}{{if true}}{{$n = print $n 1}}{{end}}{{$n}}"#,
            "a1",
        ),
        (
            r#"{{define "x"}}<{{.ID}}>{{end}}{{template "x" .Task}}"#,
            "<t>",
        ),
        (r#"{{urlquery "a b&"}} {{html "<"}}"#, "a+b%26 &lt;"),
    ] {
        assert_eq!(expand(template).as_deref(), Ok(expected), "{template}");
    }
}

#[test]
fn invalid_templates_are_rejected() {
    for (template, reason) in [
        (
            "a{{.Node.Name}}",
            "expanding \"A\" failed: can't evaluate field Name: use .Service.ID",
        ),
        ("{{.Service.Labels.x}}", "can't evaluate field x"),
        ("{{.Task.Slot", "unclosed action"),
        ("{{if .Task.Slot}}a", "no matching"),
        ("a{{end}}b", "no matching"),
        ("a{{else}}b", "no matching"),
        ("{{upper .Task.Slot}}", "undefined function: upper"),
        (r#"{{secret "a"}}"#, "undefined function: secret"),
        ("{{join}}", "join"),
        (r#"{{join "-" 1}}"#, "join"),
        ("{{slice .Task.Slot 0 9}}", "out of range"),
    ] {
        let error = expand(template).unwrap_err().to_string();
        assert!(error.contains(reason), "{template}: {error}");
    }
}

#[test]
fn an_error_does_not_quote_the_value_of_a_variable() {
    let error = expand("hunter2{{.Name}}").unwrap_err().to_string();
    assert!(!error.contains("hunter2"), "{error}");
}

#[test(slow)]
fn hostile_templates_exhaust_neither_time_nor_memory_nor_the_stack() {
    let doubling_calls: String = (0..60)
        .map(|n| {
            format!(
                r#"{{{{define "{n}"}}}}{{{{template "{0}"}}}}{{{{template "{0}"}}}}{{{{end}}}}"#,
                n + 1
            )
        })
        .collect();
    let megabyte = r#"{{$s := "x"}}{{range 20}}{{$s = print $s $s}}{{end}}"#;
    let deep_call = format!("{}1{}", "(not ".repeat(90), ")".repeat(90));

    for template in [
        "{{range 9999999999}}{{end}}".to_owned(),
        "{{range 9999}}{{range 9999}}{{range 9999}}x{{end}}{{end}}{{end}}".to_owned(),
        r#"{{$s := "x"}}{{range 60}}{{$s = print $s $s}}{{end}}"#.to_owned(),
        format!(
            r#"{{{{define "r"}}}}{{{{{deep_call}}}}}{{{{template "r"}}}}{{{{end}}}}{{{{template "r"}}}}"#
        ),
        format!(r#"{doubling_calls}{{{{define "60"}}}}{{{{end}}}}{{{{template "0"}}}}"#),
        format!(
            r#"{megabyte}{{{{printf "{}" $s}}}}"#,
            "%[1]s".repeat(50_000)
        ),
        format!(r#"{{{{printf "{}" 1}}}}"#, "%65000[1]d".repeat(50_000)),
        format!(r#"{{{{printf "{}"}}}}"#, "%[".repeat(500_000)),
        format!("{megabyte}{{{{join $s {}}}}}", r#""" "#.repeat(50_000)),
        format!("{megabyte}{{{{print {}}}}}", "$s ".repeat(50_000)),
        format!(r#"{{{{"\\"{}}}}}"#, " | js".repeat(100)),
        format!(
            "{{{{if 0}}}}{}{{{{end}}}}",
            "{{- else if 0}}".repeat(20_000)
        ),
        format!("{}{}", "{{if 1}}".repeat(20_000), "{{end}}".repeat(20_000)),
        format!("{{{{{}1{}}}}}", "(".repeat(20_000), ")".repeat(20_000)),
    ] {
        let error = expand(&template).unwrap_err().to_string();
        assert!(error.len() < 1000, "{error:.1000}");
    }
}

#[test]
fn host_names_and_mounts_are_templates() {
    let slot = r#"{{printf "%02s" .Task.Slot}}"#;
    let mount = |text| {
        let options = json!({"Labels": {"a": text}, "DriverConfig": {"Options": {"b": text}}});
        json!([{"Source": text, "Target": text, "VolumeOptions": options}])
    };
    let mut spec: ContainerSpec =
        serde_json::from_value(json!({"Hostname": slot, "Mounts": mount(slot)})).unwrap();

    values(&Labels::new()).expand(&mut spec).unwrap();
    assert_eq!(spec.hostname, "02");
    assert_eq!(serde_json::to_value(spec.mounts).unwrap(), mount("02"));

    assert!(
        values(&Labels::new())
            .hostname("{{range 254}}a{{end}}")
            .is_err()
    );
}

#[test]
fn files_read_the_environment_and_other_files() {
    let data = TemplateData {
        env: [("USER".to_owned(), "app".to_owned())].into(),
        secrets: [("app".to_owned(), b"s3cret".to_vec())].into(),
        configs: BTreeMap::new(),
    };
    let render = |template: &str| Placeholders::default().render(template.as_bytes(), &data);

    let template = r#"{{or (env "HOST") "db"}} {{env "USER" | secret | printf "%q"}}"#;
    assert_eq!(render(template).unwrap(), br#"db "s3cret""#);

    let error = render(r#"password {{config "app"}}"#).unwrap_err();
    assert_eq!(
        error.to_string(),
        r#"the task has no config with the target "app""#
    );
}

#[test]
fn a_file_keeps_every_byte_of_its_text_and_of_what_it_inserts() {
    // The last characters of Unicode are those that stand for invalid bytes during the rendering.
    let unusual = "\u{feff}ö\u{a0}\u{fffd}\u{10ff41}\u{10ffff}\r\n";
    let content = [&Vec::from_iter(0..=u8::MAX), unusual.as_bytes(), b"\xc3"].concat();
    let data = TemplateData {
        env: [("A".to_owned(), unusual.to_owned())].into(),
        secrets: [("a".to_owned(), content.clone())].into(),
        configs: [("a".to_owned(), content.clone())].into(),
    };
    let labels = Labels::from([("a".to_owned(), unusual.to_owned())]);

    let actions = br#"{{secret "a"}}{{config "a" | printf "%s"}}{{env "A"}}{{.Service.Labels.a}}"#;
    let rendered = values(&labels).render(&[&content, &actions[..]].concat(), &data);
    assert_eq!(
        rendered.unwrap(),
        [content.repeat(3), unusual.repeat(2).into()].concat()
    );
}

#[test]
fn functions_see_the_bytes_of_a_secret_as_in_go() {
    let data = TemplateData {
        secrets: [("a".to_owned(), b"K\xf6\"\xc3\xb6".to_vec())].into(),
        ..TemplateData::default()
    };
    let render = |action: &str| {
        let template = format!(r#"{{{{$s := secret "a"}}}}{action}"#);
        Placeholders::default().render(template.as_bytes(), &data)
    };

    for (action, expected) in [
        ("{{len $s}} {{index $s 1}}", &b"5 246"[..]),
        ("{{slice $s 1 4}}", b"\xf6\"\xc3"),
        ("{{urlquery $s}}", b"K%F6%22%C3%B6"),
        ("{{html $s}}", b"K\xf6&#34;\xc3\xb6"),
        ("{{js $s}}", b"K\xf6\\\"\xc3\xb6"),
        (
            r#"{{printf "%d%% %x %5s" 7 $s $s}}"#,
            b"7% 4bf622c3b6  K\xf6\"\xc3\xb6",
        ),
        (r#"{{printf "%q" $s}}"#, r#""K\xf6\"ö""#.as_bytes()),
        ("\u{a0} {{- 1 -}}\n\x0c", b"\xc2\xa01\x0c"),
    ] {
        assert_eq!(render(action).unwrap(), expected, "{action}");
    }
    render(r#"{{printf "% x" $s}}"#).unwrap_err();
    render("{{index $s 5}}").unwrap_err();
}

fn expand(template: &str) -> Result<String, PlaceholderError> {
    let labels = [("com.example.zone", "a"), ("rack", "7")];
    let labels = Labels::from(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let mut spec = ContainerSpec {
        env: vec!["PLAIN".to_owned(), format!("A={template}")],
        ..ContainerSpec::default()
    };

    values(&labels).expand(&mut spec)?;
    Ok(spec.env[1].strip_prefix("A=").unwrap().to_owned())
}

fn values(labels: &Labels) -> Placeholders<'_> {
    Placeholders {
        service_id: "s",
        service_name: "web",
        service_labels: Some(labels),
        node_id: "n",
        node_hostname: "host1",
        node_architecture: "x86_64",
        node_os: "linux",
        task_id: "t",
        task_name: "web.2.t",
        task_slot: "2",
    }
}
