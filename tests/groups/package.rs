//! The release files, the image and the chart, and their installation.

suite!(dockerfile needs "base" { ci: "--quick", gate: "--quick", long: "" });
suite!(chart needs "helm" { ci: "--quick", gate: "--quick", long: "" });
suite!(dist needs "base root node debootstrap" { gate: "--quick", long: "" });
suite!(docker needs "base docker" { gate: "--quick", long: "" });
suite!(k8s_install needs "base kubernetes docker" { gate: "", long: "" });
