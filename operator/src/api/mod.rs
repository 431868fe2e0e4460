//! The custom resources of the group `holdfast.io`.

pub(crate) mod cluster;
pub(crate) mod tenant;
pub(crate) mod tenant_move;
pub(crate) mod tenant_rollback;

use kube::CustomResourceExt;

/// The CustomResourceDefinitions in YAML.
pub(crate) fn definitions() -> Result<String, serde_norway::Error> {
    let mut text = "# The output of `holdfast-operator crds`. Do not edit.\n".to_owned();
    for crd in [
        cluster::HoldfastCluster::crd(),
        tenant::Tenant::crd(),
        tenant_move::TenantMove::crd(),
        tenant_rollback::TenantRollback::crd(),
    ] {
        text += "---\n";
        text += &serde_norway::to_string(&crd)?;
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use std::{env, fs, path::Path};

    #[test]
    fn the_chart_has_the_reference_crds() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/helm/holdfast/crds");
        let (file, expected) = (
            folder.join("holdfast.io.yaml"),
            super::definitions().unwrap(),
        );
        if env::var_os("UPDATE_GOLDEN").is_some() {
            fs::create_dir_all(&folder).unwrap();
            fs::write(&file, &expected).unwrap();
        }
        assert!(
            fs::read_to_string(&file).is_ok_and(|found| found == expected),
            "the chart's CRDs are outdated: run UPDATE_GOLDEN=1 cargo xtask test reference"
        );
    }
}
