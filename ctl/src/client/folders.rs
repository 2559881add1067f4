//! Lists, compares and removes folders and their versions. [`Client::upload`] creates them.

use http::Method;
use ipfs_cluster_protocol::api::{
    folder::{FolderInfo, PathChange, PlacedFiles, Retention, VersionOptions, write_retention},
    query::{Query, escape_component},
    site::VersionInfo,
};
use ipfs_cluster_runtime::http::empty_body;

use super::{Client, Error, ItemStream, error::UPGRADE_HINT, response::ApiResponse};

impl Client {
    /// Sends a request for a path below `/folders`. A read includes the writes of this client.
    async fn folder_request(
        &self,
        method: Method,
        path: &[&str],
        mut query: Query,
    ) -> Result<ApiResponse, Error> {
        if self.last_index() > 0 {
            query.push("min-index", self.last_index());
        }
        let path = String::from_iter(
            path.iter()
                .map(|name| format!("/{}", escape_component(name))),
        );
        match self
            .send(method, &format!("/folders{path}?{query}"), empty_body())
            .await
        {
            Err(error) if error.is_unsupported() => Err(Error::Api {
                code: 405,
                message: "the peer is too old for folders".to_owned(),
                hint: Some(UPGRADE_HINT.to_owned()),
            }),
            response => response,
        }
    }

    /// Makes a directory the root of the mutable files. Without `replaces`, existing files stay, and it lands among them.
    #[doc(hidden)]
    pub async fn place_files(&self, content: &str, replaces: bool) -> Result<PlacedFiles, Error> {
        let action = if replaces { "restore" } else { "import" };
        let path = format!("/files/{action}?arg={}", escape_component(content));
        self.send(Method::POST, &path, empty_body())
            .await?
            .json()
            .await
    }

    /// Returns the folders. The operator also gets those of the tenants.
    pub async fn folders(&self) -> Result<Vec<FolderInfo>, Error> {
        self.folder_request(Method::GET, &[], Query::default())
            .await?
            .json()
            .await
    }

    /// Returns a folder with its newest version, or `None` if it does not exist.
    pub async fn folder(&self, name: &str) -> Result<Option<FolderInfo>, Error> {
        self.find_folder(name, Query::default()).await
    }

    /// Like [`Self::folder`], with all acknowledged versions. Needs a quorum.
    #[doc(hidden)]
    pub async fn latest_folder(&self, name: &str) -> Result<Option<FolderInfo>, Error> {
        self.find_folder(name, Query::parse("consistency=linearizable"))
            .await
    }

    /// Lets the options of the next version follow the present revision of a folder, and returns that folder.
    /// Call it before you list the files. Otherwise, the version follows the revision at the start of [`Self::upload`].
    pub async fn begin_version(
        &self,
        name: &str,
        options: &mut VersionOptions,
    ) -> Result<Option<FolderInfo>, Error> {
        let folder = self.latest_folder(name).await?;
        options.follows = Some(folder.as_ref().map_or(0, |folder| folder.revision));
        Ok(folder)
    }

    async fn find_folder(&self, name: &str, query: Query) -> Result<Option<FolderInfo>, Error> {
        match self.folder_request(Method::GET, &[name], query).await {
            Err(error) if error.status() == 404 => Ok(None),
            response => response?.json().await,
        }
    }

    /// Returns up to `limit` versions with numbers below `before`, the newest first.
    pub async fn folder_history(
        &self,
        name: &str,
        before: u64,
        limit: usize,
    ) -> Result<Vec<VersionInfo>, Error> {
        let query = Query::parse(&format!("before={before}&limit={limit}"));
        self.folder_request(Method::GET, &[name, "versions"], query)
            .await?
            .json()
            .await
    }

    /// Returns the version with a number, the `latest` one, or the one of a time or of the end of a day in UTC.
    pub async fn folder_version(&self, name: &str, version: &str) -> Result<VersionInfo, Error> {
        self.folder_request(Method::GET, &[name, "versions", version], Query::default())
            .await?
            .json()
            .await
    }

    /// Returns the paths that differ. The defaults are the newest version, and the one before `to`.
    pub async fn folder_diff(
        &self,
        name: &str,
        from: Option<&str>,
        to: Option<&str>,
    ) -> Result<ItemStream<PathChange>, Error> {
        let mut query = Query::default();
        from.inspect(|from| query.push("from", from));
        to.inspect(|to| query.push("to", to));
        Ok(ItemStream::new(
            self.folder_request(Method::GET, &[name, "diff"], query)
                .await?,
        ))
    }

    /// Changes the retention of a folder, and unpins the versions that it does not keep.
    /// A rule that `retention` lacks stays. Without any rule, the folder keeps all versions.
    pub async fn set_retention(
        &self,
        name: &str,
        retention: Retention,
    ) -> Result<FolderInfo, Error> {
        let mut query = Query::default();
        write_retention(retention, &mut query);
        self.folder_request(Method::POST, &[name], query)
            .await?
            .json()
            .await
    }

    /// Removes a version of a folder, unless it is the newest one.
    pub async fn remove_folder_version(&self, name: &str, number: u64) -> Result<(), Error> {
        let path = [name, "versions", &number.to_string()];
        let response = self.folder_request(Method::DELETE, &path, Query::default());
        response.await?.discard().await
    }

    /// Removes a folder, and unpins the versions that nothing else needs.
    pub async fn remove_folder(&self, name: &str) -> Result<(), Error> {
        self.folder_request(Method::DELETE, &[name], Query::default())
            .await?
            .discard()
            .await
    }
}
