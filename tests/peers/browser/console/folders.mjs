// Test of the page "Folders".
import { MARKUP, add, check, click, heading, row, see, view } from './steps.mjs'

/** Lists a folder and its versions. */
export async function folders(page) {
  await view(page, 'Folders')
  await see(page, 'No folders yet')
  for (const message of [MARKUP, 'second']) await add({ 'data/log': message }, { folder: 'photos', message, 'keep-within': '30d' })
  await page.reload()
  for (const text of ['Version 2', 'the last 30 days']) await see(row(page, 'photos'), text)
  await check(page, 'folders')
  await click(page, 'photos', 'link')
  await heading(page, 'photos')
  await see(row(page, 'Version 1'), MARKUP)
  await check(page, 'folder')
}
